"""For ansible-doc. The code is in ../action/send.py."""

DOCUMENTATION = """
module: send
short_description: Send a member its certificates or settings, or check its backup store
description:
  - The secrets never become variables or arguments of a task.
options:
  kind: {type: str, required: true, choices: [certificates, peer_names, settings, store], description: What to send or check.}
author: The retcd authors
"""
