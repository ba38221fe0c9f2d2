"""Tests the collection's decisions without machines. The step `refusals` of .ci/run calls it. etcdutl must be in PATH."""

import atexit
import sys
import tempfile
from pathlib import Path

COLLECTION = Path(__file__).resolve().parents[3] / "packaging/ansible"

# Ansible imports a collection by this path.
_links = tempfile.TemporaryDirectory()
atexit.register(_links.cleanup)
(Path(_links.name) / "ansible_collections/retcd").mkdir(parents=True)
(Path(_links.name) / "ansible_collections/retcd/cluster").symlink_to(COLLECTION)
sys.path.insert(0, _links.name)
