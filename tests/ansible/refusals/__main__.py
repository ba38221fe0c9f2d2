"""Runs the tests, and fails if the collection has a refusal that none of them has reached."""

import ast
import sys
import unittest
from pathlib import Path

from ansible_collections.retcd.cluster.plugins.module_utils.machine import Refusal

from . import COLLECTION

reached = set()


def record(_refusal, _message):
    caller = sys._getframe(1)
    reached.add((Path(caller.f_code.co_filename).resolve(), caller.f_lineno))


Refusal.__init__ = record
here = Path(__file__).parent
has_passed = unittest.TextTestRunner().run(unittest.defaultTestLoader.discover(here, top_level_dir=here.parent)).wasSuccessful()
refusals = {
    (path, node.lineno)
    for path in COLLECTION.rglob("*.py")
    for node in ast.walk(ast.parse(path.read_text()))
    if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "Refusal"
}
for path, line in sorted(refusals - reached):
    print(f"{path}:{line}: no test reaches this refusal")
print(f"The tests reach {len(refusals & reached)} of {len(refusals)} refusals.")
sys.exit(0 if has_passed and refusals <= reached else 1)
