"""For ansible-doc. The code is in ../action/secrets.py."""

DOCUMENTATION = """
module: secrets
short_description: Update the certificates and the backup key
description:
  - It runs the commands of etcdutl that the plan has, on the control machine.
options:
  is_set_up: {type: bool, default: false, description: Records the end of the cluster's setup instead.}
author: The retcd authors
"""
