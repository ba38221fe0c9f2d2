"""For ansible-doc. The code is in ../action/plan.py."""

DOCUMENTATION = """
module: plan
short_description: Compare the machines with the inventory
description:
  - It returns what the playbook has to do, or refuses. It changes nothing.
author: The retcd authors
"""
