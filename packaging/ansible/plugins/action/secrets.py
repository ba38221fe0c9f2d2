"""Runs the plan's commands of etcdutl, and extends the history. With `is_set_up`, it records the end of the cluster's setup instead."""

from __future__ import annotations

from pathlib import Path

from ..module_utils.machine import Refusal, Result
from ..plugin_utils import outdated
from ..plugin_utils.action import Action
from ..plugin_utils.secrets import Secrets
from ..plugin_utils.survey import Survey


class ActionModule(Action):
    def act(self, task_vars: Result) -> Result:
        secrets = Secrets(self.hosts(task_vars)[0].options)
        plan = task_vars["__retcd_plan"]
        if self._task.args.get("is_set_up"):
            if not self._task.check_mode:
                secrets.setup_marker.unlink(missing_ok=True)
            return {"changed": True}

        commands = plan["commands"]
        result = {"changed": bool(commands), "diff": {"prepared": "\n".join(" ".join(["etcdutl", *command]) for command in commands)}}
        if self._task.check_mode:
            return result
        if plan["is_setup"]:
            secrets.setup_marker.parent.mkdir(0o700, parents=True, exist_ok=True)
            secrets.setup_marker.touch()
        elif secrets.is_external and task_vars["__retcd_goal"] == "apply":
            # After an adoption, a marker of an earlier attempt would turn on authentication.
            secrets.setup_marker.unlink(missing_ok=True)
        if commands:
            secrets.key.parent.mkdir(0o700, parents=True, exist_ok=True)
        before = client_certificates(secrets)
        try:
            for command in commands:
                secrets.etcdutl(*command)
        except Refusal:
            # Without CAs, the next run is a setup anyway. A marker that stayed could meet the secrets of a cluster with data.
            if not (secrets.pki / "ca").exists():
                secrets.setup_marker.unlink(missing_ok=True)
            raise
        survey = Survey(self.hosts(task_vars), task_vars)
        if outdated.extend_history(survey):
            self.warn(f"{survey.options['history']} has a new line. Keep that file with the inventory; in git, commit and push both.")
        if commands:
            secrets.record_inventory(str(task_vars.get("inventory_file", "")))
            paths = secrets.key if secrets.is_external else f"{secrets.pki} and {secrets.key}"
            self.warn(f"Keep a private, current copy of {paths} on another machine.")
            for warning in secrets.check():
                self.warn(warning)
        changed = {path.parent for path, content in client_certificates(secrets).items() if before.get(path) != content}
        for folder in sorted(changed - {secrets.pki / "clients/root"}):
            self.warn(f"{folder} has new certificates. Copy it to its application or person.")
        return result


def client_certificates(secrets: Secrets) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in secrets.pki.glob("clients/*/*.pem")}
