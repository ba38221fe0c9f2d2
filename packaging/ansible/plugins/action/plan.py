"""Returns the plan for the playbook `__retcd_goal`, or refuses."""

from __future__ import annotations

from dataclasses import asdict

from ..module_utils.machine import Result
from ..plugin_utils import plan
from ..plugin_utils.action import Action
from ..plugin_utils.manual import locate_pages
from ..plugin_utils.survey import Survey


class ActionModule(Action):
    def act(self, task_vars: Result) -> Result:
        result = asdict(plan.make(Survey(self.hosts(task_vars), task_vars), task_vars["__retcd_goal"]))
        for warning in result.pop("warnings"):
            self.warn(warning)
        return {"changed": False, **result, "obstacle": locate_pages(result["obstacle"])}
