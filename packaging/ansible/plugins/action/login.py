"""Tells whether SSH reaches a machine, and as root. `ignore_unreachable` would still end a play whose errors are fatal."""

from __future__ import annotations

from ansible.errors import AnsibleConnectionFailure

from ..module_utils.machine import Result
from ..plugin_utils.action import Action


class ActionModule(Action):
    def act(self, task_vars: Result) -> Result:
        try:
            result = self._low_level_execute_command("id -u", sudoable=False)
        except AnsibleConnectionFailure as error:
            self.warn(f"{task_vars['item']['host']} is left out. {error}")
            return {"changed": False, "skipped": True, "is_reached": False}
        return {"changed": False, "is_reached": True, "is_root": "0" in result["stdout_lines"]}
