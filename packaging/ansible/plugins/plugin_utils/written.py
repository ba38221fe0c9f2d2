"""Reads the inventory's files as they are written.

Ansible drops text without a word: of two equal keys it takes the last, and a list in one file replaces the list in another. An entry that
is lost in this way must not lose its access. So an entry counts as deleted only when no file of this cluster has its name.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path

import yaml

from ..module_utils.machine import Refusal

ENDINGS = ("", ".yml", ".yaml", ".json")
VARIABLE_DIRS = {"group_vars", "host_vars"}


def entries(sources: list[str], groups: Mapping[str, list[str]]) -> dict[str, str]:
    """Returns the file and the line of each name in any retcd_applications. Refuses a repeated key that would hide a variable.

    `groups` has the hosts of each group. Only the hosts of the group etcd count, and the groups that have one of these hosts.
    """
    hosts = set(groups["etcd"])
    own_groups = {"all", *(group for group, listed in groups.items() if not hosts.isdisjoint(listed))}
    places = {}
    for path, root in documents(sources, own_groups, hosts):
        for keys, mapping in mappings(root, ()):
            seen: dict[str, yaml.Node] = {}
            for key, value in mapping.value:
                name, place = str(key.value), f"{path}, line {key.start_mark.line + 1}"
                if name in seen and name != "<<" and "retcd_" in f"{keys} {name} {seen[name]} {value}":
                    raise Refusal(f"{place} has the key {name} a second time. Only the last would count. Join the two, or add a dash.")
                seen[name] = value
                if keys[-1:] == ("retcd_applications",) and name == "name" and group_of(keys[:-1]) in own_groups:
                    places[str(value.value)] = place
    return places


def group_of(keys: tuple[str, ...]) -> str:
    """Returns the group under which an inventory file has the variables at these keys. A file of variables names no group."""
    if len(keys) >= 3 and keys[-2] == "hosts":
        return keys[-3]
    return keys[-2] if len(keys) >= 2 and keys[-1] == "vars" else "all"


def variable_files(directory: Path, names: set[str]) -> Iterator[Path]:
    """Yields the paths in group_vars or host_vars at which Ansible looks for the variables of these groups or hosts."""
    for name in names:
        yield from (directory / f"{name}{ending}" for ending in ENDINGS)
        # Ansible skips the backups of editors.
        yield from (path for path in (directory / name).rglob("*") if path.suffix in ENDINGS)


def documents(sources: list[str], groups: set[str], hosts: set[str]) -> Iterator[tuple[Path, yaml.Node | None]]:
    for source in map(Path, sources):
        directory = source if source.is_dir() else source.parent
        found = source.rglob("*.y*ml") if source.is_dir() else [source]
        own = [path for path in found if path.suffix in ENDINGS and VARIABLE_DIRS.isdisjoint(path.relative_to(directory).parts)]
        for path in sorted({*own, *variable_files(directory / "group_vars", groups), *variable_files(directory / "host_vars", hosts)}):
            if not path.is_file() or path.name.startswith("."):
                continue
            try:
                yield path, yaml.compose(path.read_bytes())
            except yaml.YAMLError:
                # Ansible reads other formats too.
                continue


def mappings(node: yaml.Node | None, keys: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], yaml.MappingNode]]:
    """Yields each mapping, with the keys that lead to it."""
    if isinstance(node, yaml.SequenceNode):
        for item in node.value:
            yield from mappings(item, keys)
    elif isinstance(node, yaml.MappingNode):
        yield keys, node
        for key, value in node.value:
            yield from mappings(value, (*keys, str(key.value)))
