"""Checks the inventory, and returns what the inspection of each machine needs."""

from __future__ import annotations

from ansible import constants, context

from ..module_utils.machine import Result
from ..plugin_utils import lock, review, settings, written
from ..plugin_utils.action import Action
from ..plugin_utils.inventory import Host
from ..plugin_utils.secrets import Secrets

NO_FILES = ["", "default", "stdout", "stderr", "systemd/journal", "/dev/stdout", "/dev/stderr"]


class ActionModule(Action):
    def act(self, task_vars: Result) -> Result:
        hosts = self.hosts(task_vars)
        entries = written.entries(task_vars["ansible_inventory_sources"], task_vars["groups"])
        secrets = Secrets(hosts[0].options)
        if not self._task.check_mode:
            lock.acquire(secrets.pki, str(secrets.state.get("id", "")))
        # Other playbooks may use the inventory of ansible.cfg.
        sources = [*task_vars["ansible_inventory_sources"], *constants.config.get_config_value("DEFAULT_HOST_LIST")]
        unread = review.find_unread(list(context.CLIARGS.get("args", [])), task_vars["ansible_inventory_sources"])
        for warning in [*unread, *review.check_place(secrets, sources), *review.check_hosts(hosts, secrets), *secrets.check()]:
            self.warn(warning)
        return {"changed": False, "hosts": [describe(host) for host in hosts], "written_entries": entries}


def describe(host: Host) -> Result:
    outputs = ",".join(host.settings.get(flag, "") for flag in ["log-outputs", "audit-log-outputs"]).split(",")
    return {
        "host": host.host,
        "address": host.address,
        "client_url": host.client_url,
        "data_dir": host.settings.get("data-dir", settings.DATA_DIR),
        "wal_dir": host.settings.get("wal-dir", ""),
        "outputs": [output for output in outputs if output not in NO_FILES],
        **{name: host.options[name] for name in ["backup_url", "certificates", "adopt"]},
    }
