"""What the inventory asks for. All its mistakes are found here, before any machine is touched."""

from __future__ import annotations

import difflib
import hashlib
import ipaddress
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml
from ansible.module_utils.common.arg_spec import ArgumentSpecValidator

from ..module_utils.machine import MARK, Refusal, Result, as_sentences

SPEC = yaml.safe_load((Path(__file__).parents[2] / "roles/retcd/meta/argument_specs.yml").read_text())["argument_specs"]["main"]["options"]
# These describe the cluster, so all hosts must agree on them.
SHARED = "backup_url applications extra_hosts renew_days secrets_dir etcdutl bootstrap adopt accept_pki remove ca_step".split()
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@:-]{0,56}")


@dataclass(frozen=True)
class Host:
    """`options` has the host's retcd_ variables without that prefix, and with their defaults."""

    host: str
    name: str
    address: str
    package: Path
    settings: dict[str, str]
    options: Result
    # The other variables that are named like a flag, and the lists and mappings without a value. Both may come from a lack of indentation.
    dashed: list[str]
    empty: list[str]

    def url(self, port: int) -> str:
        return f"https://[{self.address}]:{port}" if ":" in self.address else f"https://{self.address}:{port}"

    @property
    def peer_url(self) -> str:
        return self.url(2380)

    @property
    def client_url(self) -> str:
        return min(advertised_urls(self), default=self.url(2379))

    @property
    def has_own_peer_names(self) -> bool:
        """Whether its settings say which certificates may use the peer port."""
        return "peer-cert-allowed-cn" in self.settings or "peer-cert-allowed-hostname" in self.settings

    @property
    def has_ip_address(self) -> bool:
        return ":" in self.address or self.address.replace(".", "").isdigit()

    def package_checksum(self) -> str:
        return hashlib.sha256(self.package.read_bytes()).hexdigest()


def load(variables: Mapping[str, Mapping[str, Any]]) -> list[Host]:
    """Takes the variables of each host."""
    hosts = []
    for host in variables:
        try:
            hosts.append(load_host(host, variables[host]))
        except Refusal as refusal:
            raise Refusal(f"{host}: {refusal}") from None
    for place, one in enumerate(hosts):
        for other in hosts[:place]:
            for field in ["name", "address"]:
                if getattr(one, field) == getattr(other, field):
                    raise Refusal(f"{other.host} and {one.host} have the same {field}, {getattr(one, field)}.")
            # The check before a restart would take a stopped member for one that serves.
            if shared := advertised_urls(one) & advertised_urls(other):
                raise Refusal(f"{other.host} and {one.host} both advertise {min(shared)}. A load balancer needs only retcd_extra_hosts.")
        for option in SHARED:
            if one.options[option] != hosts[0].options[option]:
                raise Refusal(f"retcd_{option} differs between {hosts[0].host} and {one.host}. Set it for the whole group.")
        if bool(one.options["certificates"]) != bool(hosts[0].options["certificates"]):
            raise Refusal(f"Only one of {hosts[0].host} and {one.host} has retcd_certificates. Set it for the whole group.")
    check_applications(hosts)
    return hosts


def advertised_urls(host: Host) -> set[str]:
    return set(host.settings.get("advertise-client-urls", "").replace(",", " ").split())


def is_own(variable: object) -> bool:
    return str(variable).lower().startswith(("retcd_", "retcd-"))


def load_host(host: str, variables: Mapping[str, Any]) -> Host:
    given = {}
    for key in variables:
        if key in SPEC:
            given[str(key)] = variables[key]
        elif is_own(key):
            nearest = "".join(f" Did you mean {name}?" for name in difflib.get_close_matches(key.lower(), SPEC, 1))
            raise Refusal(f"{key} is unknown.{nearest}")
    # -e ends a value at a space, and puts the rest into this variable.
    if "retcd_remove" in given and "_raw_params" in variables:
        raise Refusal("Separate the names in retcd_remove by commas, without spaces.")
    # This also decrypts the values from Ansible Vault.
    given = json.loads(json.dumps(given, default=str))
    for key, value in given.items():
        # Before 2.19, Ansible leaves a template as it is if a variable in it is undefined.
        if "{{" in str(value):
            raise Refusal(f"{key} uses a variable that is not defined.")
    checked = ArgumentSpecValidator(SPEC).validate({key: value for key, value in given.items() if value is not None})
    if checked.error_messages:
        raise Refusal(as_sentences(checked.error_messages))
    options = {key.removeprefix("retcd_"): value for key, value in checked.validated_parameters.items()}

    directory = Path(variables.get("inventory_dir") or ".").absolute()
    # Ansible does not read a .txt file as part of an inventory directory.
    options["history"] = directory / "retcd-history.txt"
    chosen = options["secrets_dir"]
    options["secrets_dir"] = directory / Path(chosen).expanduser() if chosen else default_secrets_dir(directory)
    package = directory / Path(options["package"]).expanduser()
    if not package.is_file() or not package.name.endswith((".deb", ".rpm", ".tar.gz")):
        raise Refusal(f"retcd_package must be a deb, an rpm or a tar.gz on this machine, and {package} is none.")
    if not re.fullmatch(r"(/|s3://)\S(.*\S)?", options["backup_url"]):
        raise Refusal("retcd_backup_url must be an absolute path, or s3://BUCKET/PREFIX.")
    if bool(options["s3_access_key"]) != bool(options["s3_secret_key"]):
        raise Refusal("retcd_s3_access_key and retcd_s3_secret_key need each other.")
    options["has_applications"] = options["applications"] is not None
    options["applications"] = options["applications"] or []
    options["certificates"] = checked_certificates(options["certificates"] or {})
    if options["adopt"] and not options["certificates"]:
        raise Refusal("retcd_adopt needs the members' present certificates in retcd_certificates: docs/start/adopt-cluster.md.")
    options["environment"] = {key: as_text(key, value) for key, value in options["environment"].items()}
    for key in options["environment"]:
        if key.startswith("ETCD_") or not key.isidentifier():
            raise Refusal(f"retcd_environment cannot have {key}. The member's flags go into retcd_settings.")
    name = options["name"] or host
    if not NAME.fullmatch(name) or name == "root":
        raise Refusal(f"{name!r} cannot be a member's name. Set retcd_name to at most 57 letters, digits and -_.@:")
    address = checked_address(options["address"] or str(variables.get("ansible_host", host)))
    settings = {key: as_text(key, value) for key, value in (options["settings"] or {}).items()}
    settings |= {key: as_text(key, value) for key, value in (options["host_settings"] or {}).items()}
    dashed = [str(key) for key in variables if re.fullmatch(r"[a-z0-9]+(-[a-z0-9]+)+", str(key))]
    empty = [key for key, value in given.items() if value is None and SPEC[key]["type"] in ("dict", "list")]
    return Host(host, name, address, package, settings, options, dashed, empty)


def checked_certificates(given: Mapping[str, str | None]) -> dict[str, str]:
    """Returns the paths, with the defaults for the peer port."""
    paths = {name: as_text(name, path) for name, path in given.items() if path is not None}
    for name, path in paths.items():
        if not path.startswith("/"):
            raise Refusal(f"retcd_certificates: {name} must be an absolute path on the member's machine.")
    if ("peer_cert" in paths) != ("peer_key" in paths):
        raise Refusal("retcd_certificates: peer_cert and peer_key need each other.")
    return {f"peer_{name}": paths[name] for name in ["ca", "cert", "key"] if paths} | paths


def default_secrets_dir(directory: Path) -> Path:
    """Existing secrets stay where they are. New ones go beside the inventory, unless that is in a git work tree.

    For the work tree /srv/infra, they go into ~/.local/share/retcd/srv/infra. etcdutl refuses any place that git endangers.
    """
    real = directory.resolve()
    outside = Path.home() / ".local/share/retcd" / real.relative_to("/")
    for name in ["pki/ca/state.json", "backup.key"]:
        places = [place for place in (directory, outside) if (place / name).exists()]
        if len(places) > 1:
            raise Refusal(f"Both {directory} and {outside} have secrets. Set retcd_secrets_dir to the one with this cluster's newest.")
        if places:
            return places[0]
    return outside if any((above / ".git").exists() for above in (real, *real.parents)) else directory


def as_text(key: str, value: object) -> str:
    if isinstance(value, list):
        return ",".join(as_text(key, item) for item in value)
    if value is None or isinstance(value, dict) or any(character in str(value) for character in "'\n\r\0"):
        raise Refusal(f"{key} needs a number, a boolean, a list, or one line of text without a single quote.")
    return str(value).lower() if isinstance(value, bool) else str(value)


def checked_address(text: str) -> str:
    try:
        address = ipaddress.ip_address(text)
        if not address.is_loopback and not address.is_unspecified:
            return str(address)
    except ValueError:
        if re.fullmatch(r"[\w.-]*[A-Za-z][\w.-]*", text) and text != "localhost":
            return text.lower()
    raise Refusal(f"Other machines cannot reach it at {text!r}. Set retcd_address to its IP address or DNS name.")


def check_applications(hosts: list[Host]) -> None:
    taken = {"root", *(host.name for host in hosts)}
    for application in hosts[0].options["applications"]:
        name = application["name"]
        if not NAME.fullmatch(name) or name in taken or name.startswith(MARK):
            raise Refusal(f"retcd_applications: the name {name!r} is invalid, or in use by root, a member or another application.")
        taken.add(name)
        for kind in ["read", "readwrite", "roles"]:
            application[kind] = application[kind] or []
            # Ansible splits `/a/, /b/` at the comma, and keeps the space.
            if spaced := [item for item in application[kind] if item != item.strip()]:
                raise Refusal(
                    f"retcd_applications: {name} has {spaced[0]!r} under {kind}, with a space at one end. Write a list in brackets: "
                    f"{kind}: [{', '.join(item.strip() for item in application[kind])}]"
                )
        rights = application["read"] + application["readwrite"] + application["roles"]
        if not rights or not all(rights):
            raise Refusal(f"retcd_applications: {name} needs prefixes under read or readwrite, or roles, and none may be empty.")
