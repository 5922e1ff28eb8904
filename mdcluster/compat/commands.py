"""`Changer` with a method per mode, and the table `REPORTS`, from before `tools/cli/actions.py`."""

from mdcluster.tools.cli.actions import ACTIONS
from mdcluster.tools.commands.changes import ChangeRunner

_REPORTS = ("detail", "mdstat", "cluster", "why", "history", "wait", "wait-clean")
REPORTS = {name: ACTIONS[name].load_function() for name in _REPORTS}


class Changer(ChangeRunner):
    def create(self) -> int:
        return self._exit_code_of("create")

    def assemble(self) -> int:
        return self._exit_code_of("assemble")

    def manage(self) -> int:
        return self._exit_code_of("manage")

    def grow(self) -> int:
        return self._exit_code_of("grow")

    def misc(self) -> int:
        return self._exit_code_of(self.command.action)

    def _exit_code_of(self, action: str) -> int:
        self.exit_code = 0
        self._run_action(action)
        return self.exit_code
