"""For ansible-doc. The code is in ../action/login.py."""

DOCUMENTATION = """
module: login
short_description: Tell whether SSH reaches a machine, and as root
description:
  - An unreachable machine gives a warning instead of an error.
author: The retcd authors
"""
