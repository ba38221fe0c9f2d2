"""Checks the inventory, and returns what the inspection of each machine needs."""

from __future__ import annotations

from ansible import constants, context

from ..module_utils.machine import Result
from ..plugin_utils import lock, review, settings
from ..plugin_utils.action import Action
from ..plugin_utils.secrets import Secrets


class ActionModule(Action):
    def act(self, task_vars: Result) -> Result:
        hosts = self.hosts(task_vars)
        secrets = Secrets(hosts[0].options)
        if not self._task.check_mode:
            lock.acquire(secrets.pki, str(secrets.state.get("id", "")))
        # Other playbooks may use the inventory of ansible.cfg.
        sources = [*task_vars["ansible_inventory_sources"], *constants.config.get_config_value("DEFAULT_HOST_LIST")]
        unread = review.find_unread(list(context.CLIARGS.get("args", [])), task_vars["ansible_inventory_sources"])
        for warning in [*unread, *review.check_place(secrets, sources), *review.check_hosts(hosts, secrets), *secrets.check()]:
            self.warn(warning)
        rows = []
        for host in hosts:
            data_dir = host.settings.get("data-dir", settings.DATA_DIR)
            rows.append({"host": host.host, "address": host.address, "data_dir": data_dir, "backup_url": host.options["backup_url"]})
        return {"changed": False, "hosts": rows}
