"""The base of the tasks that run on the control machine."""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Mapping
from typing import Any

from ansible.plugins.action import ActionBase
from ansible.utils.display import Display

from ..module_utils.machine import Refusal, Result
from . import inventory
from .inventory import Host
from .manual import locate_pages


class Action(ActionBase):
    def run(self, tmp: str | None = None, task_vars: Result | None = None) -> Result:
        super().run(tmp, task_vars)
        try:
            return self.act(task_vars or {})
        except (Refusal, OSError) as error:
            return {"failed": True, "msg": locate_pages(str(error))}

    def act(self, task_vars: Result) -> Result:
        raise NotImplementedError

    def warn(self, text: str) -> None:
        Display().warning(locate_pages(text))

    def hosts(self, task_vars: Result) -> list[Host]:
        return inventory.load({str(host): self._variables(host, task_vars) for host in task_vars["groups"]["etcd"]})

    def _variables(self, host: str, task_vars: Result) -> Mapping[str, Any]:
        """`hostvars` lacks the variables of the play, which has those of `import_playbook`. They may refer to the host's own."""
        hostvars = task_vars["hostvars"]
        # ansible-core 2.14 lacks Task.get_play.
        block: Any = self._task._parent
        while not getattr(block, "_play", None):
            block = block._parent
        names = {*block._play.vars, *self._task.get_vars(), *(set(task_vars) - set(hostvars[task_vars["inventory_hostname"]]))}
        of_play = {name: task_vars[name] for name in names if name in task_vars}
        templar = self._templar.copy_with_new_env(available_variables=hostvars.raw_get(host) | of_play)
        return ChainMap({name: templar.template(value) for name, value in of_play.items() if inventory.is_own(name)}, hostvars[host])
