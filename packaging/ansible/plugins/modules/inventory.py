"""For ansible-doc. The code is in ../action/inventory.py."""

DOCUMENTATION = """
module: inventory
short_description: Check the inventory
description:
  - It refuses unknown variables, and settings that a member would refuse. It contacts no machine.
author: The retcd authors
"""
