"""A variable overrides ansible.cfg, even as a role's default. So the role's defaults ask for that file's value first."""

from __future__ import annotations

from typing import Any

from ansible import constants
from ansible.plugins.loader import connection_loader
from ansible.plugins.lookup import LookupBase

DOCUMENTATION = """
name: configured
short_description: Read a setting from ansible.cfg or the environment
description:
  - The terms are the name of a setting, and the value to return if neither sets it.
  - A name in lower case is an option of the connection plugin C(ssh).
author: The retcd authors
"""


class LookupModule(LookupBase):
    def run(self, terms: list[Any], variables: object = None, **options: object) -> list[Any]:
        name, fallback = terms
        plugin: dict[str, Any] = {"plugin_type": "connection", "plugin_name": "ssh"} if name.islower() else {}
        # This loads the definitions of its options.
        connection_loader.get("ssh", class_only=True)
        value, origin = constants.config.get_config_value_and_origin(name, **plugin)
        return [fallback if origin == "default" else value]
