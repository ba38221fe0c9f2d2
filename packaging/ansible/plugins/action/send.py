"""Calls the modules whose arguments have secrets, so that those never become variables or arguments of a task."""

from __future__ import annotations

import base64
import json
import re
import ssl
from datetime import timezone

from cryptography import x509

from ..module_utils.machine import PKI, RUN_RECORD, RUNTIME, Refusal, Result
from ..plugin_utils import external, outdated
from ..plugin_utils.action import Action
from ..plugin_utils.settings import DATA_DIR, PEER_NAMES
from ..plugin_utils.survey import Machine, Survey


class ActionModule(Action):
    def act(self, task_vars: Result) -> Result:
        survey = Survey(self.hosts(task_vars), task_vars)
        machine = survey.machine(task_vars["inventory_hostname"])
        plan = task_vars["__retcd_plan"]
        kind = self._task.args["kind"]
        if kind == "store":
            return self._call("store", store_arguments(survey, machine, plan), task_vars)

        arguments: Result = {"is_shared": survey.secrets.is_external}
        if kind == "settings":
            wanted = survey.settings(machine.host)
            files = wanted.files()
            arguments["reload"] = machine.is_running and not plan["hosts"][machine.host.host]["needs_restart"]
            directories = sorted({wanted.flags["data-dir"], wanted.flags.get("wal-dir", wanted.flags["data-dir"])})
            # The service creates the default one.
            arguments["data_dirs"] = [] if machine.has_data else [path for path in directories if path != DATA_DIR]
            arguments["adopted_dirs"] = directories if machine.is_foreign else []
        elif kind == "peer_names":
            files, arguments["reload"] = with_peer_names(survey, machine), True
        elif self._task.check_mode and any(command[1] != "add-client" for command in plan["commands"]):
            return {"changed": True}
        elif survey.secrets.is_revoked(machine.host.name):
            return {"changed": False}
        else:
            files = external.member_files(machine) if survey.secrets.is_external else checked_certificates(survey, machine)
            # A member gets its certificates before any other change, so the record goes with them.
            if not self._task.check_mode:
                record = outdated.record(survey, max(outdated.history(survey)))
                files = {str(RUN_RECORD): json.dumps(record, sort_keys=True).encode()} | files
        changed = files if machine.is_foreign else machine.needs(files, survey.secrets.is_external)
        arguments["files"] = {path: base64.b64encode(content).decode() for path, content in changed.items()}
        return self._call("files", arguments, task_vars) if changed else {"changed": False}

    def _call(self, module: str, arguments: Result, task_vars: Result) -> Result:
        return dict(self._execute_module(module_name=f"retcd.cluster.{module}", module_args=arguments, task_vars=task_vars))


def with_peer_names(survey: Survey, machine: Machine) -> dict[str, bytes]:
    """Returns the member's runtime file with only this change. A new member needs it before the others have their turns."""
    if not survey.secrets.is_external or machine.host.has_own_peer_names:
        return {}
    line = f"{PEER_NAMES}: {json.dumps(survey.peer_names())}"
    return {str(RUNTIME): re.sub(rf"(?m)^{PEER_NAMES}: .*", lambda _: line, machine.info["runtime"]).encode()}


def checked_certificates(survey: Survey, machine: Machine) -> dict[str, bytes]:
    """All members get their certificates at once, so unusable ones would stop the whole cluster."""
    if not (files := survey.secrets.member_files(machine.host.name)):
        raise Refusal(f"{survey.secrets.pki} has no folder for {machine.host.name}.")
    # etcdutl may have written the revocation lists again since the plan.
    outdated.check(survey)
    folder = survey.secrets.pki / "members" / machine.host.name
    urls = survey.secrets.members().get(machine.host.name, [])
    if machine.is_running and machine.host.peer_url not in urls:
        raise Refusal(f"{folder} is for {', '.join(urls)}, not for {machine.host.peer_url}. First run the playbook retcd.cluster.apply.")
    for key in sorted(folder.glob("*-key.pem")):
        path = key.with_name(key.name.replace("-key", ""))
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(path, key, password="")
        except OSError as error:
            raise Refusal(f"{path} or its key is damaged or encrypted, and was not sent: {error}") from None
        certificate = x509.load_pem_x509_certificate(path.read_bytes())
        is_new = machine.lacks({str(PKI / path.name): path.read_bytes()})
        if is_new and validity(certificate, "after") < machine.info["time"]:
            raise Refusal(f"{path} has expired, and was not sent. Use the newest copy of pki, or run the playbook retcd.cluster.apply.")
        if validity(certificate, "before") > machine.info["time"]:
            raise Refusal(f"{path} is not yet valid by the member's clock. Correct the clocks, and run `etcdutl pki renew`.")
    return files


def validity(certificate: x509.Certificate, end: str) -> float:
    # The first name needs cryptography 42, which deprecates the second.
    time = getattr(certificate, f"not_valid_{end}_utc", None) or getattr(certificate, f"not_valid_{end}")
    return float(time.replace(tzinfo=timezone.utc).timestamp())


def store_arguments(survey: Survey, machine: Machine, plan: Result) -> Result:
    options = machine.host.options
    flags = survey.settings(machine.host).flags
    variables = dict(options["environment"])
    if options["s3_access_key"]:
        variables |= {"AWS_ACCESS_KEY_ID": options["s3_access_key"], "AWS_SECRET_ACCESS_KEY": options["s3_secret_key"]}
    is_known = options["backup_url"] == survey.in_use("backup-url") or not survey.members
    return {
        "url": options["backup_url"],
        "flags": [f"--{flag.removeprefix('backup-')}={value}" for flag, value in flags.items() if flag.startswith("backup-s3-")],
        "variables": base64.b64encode(json.dumps(variables).encode()).decode(),
        "purpose": "bootstrap" if plan["is_new"] else "join" if is_known and not machine.has_data else "change",
    }
