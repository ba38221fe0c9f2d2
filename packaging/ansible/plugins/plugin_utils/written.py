"""Reads the inventory's files as they are written.

Ansible drops text without a word: of two equal keys it takes the last, and a list in one file replaces the list in another. An entry that
is lost in this way must not lose its access. So an entry counts as deleted only when no file has its name.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import yaml

from ..module_utils.machine import Refusal


def entries(sources: list[str]) -> dict[str, str]:
    """Returns the file and the line of each name in any retcd_applications. Refuses a repeated key that would hide a variable."""
    places = {}
    for path, root in documents(sources):
        for keys, mapping in mappings(root, ()):
            seen: dict[str, yaml.Node] = {}
            for key, value in mapping.value:
                name, place = str(key.value), f"{path}, line {key.start_mark.line + 1}"
                if name in seen and name != "<<" and "retcd_" in f"{keys} {name} {seen[name]} {value}":
                    raise Refusal(f"{place} has the key {name} a second time. Only the last would count. Join the two, or add a dash.")
                seen[name] = value
                if keys[-1:] == ("retcd_applications",) and name == "name":
                    places[str(value.value)] = place
    return places


def documents(sources: list[str]) -> Iterator[tuple[Path, yaml.Node | None]]:
    for source in map(Path, sources):
        directory = source if source.is_dir() else source.parent
        own = source.rglob("*.y*ml") if source.is_dir() else [source]
        for path in sorted({*own, *directory.glob("group_vars/**/*"), *directory.glob("host_vars/**/*")}):
            # Ansible skips the backups of editors.
            if not path.is_file() or path.name.startswith(".") or path.suffix not in ("", ".yml", ".yaml", ".json"):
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
