"""A runner for mdcadm whose result separates the error message from progress messages."""

import sys
from dataclasses import dataclass
from pathlib import Path

from tests.cluster.support import fork_server
from tests.cluster.support.harness import Daemon


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit code, stdout and stderr lines of an mdcadm command."""

    code: int
    out: str
    messages: tuple[str, ...]

    @property
    def message(self) -> str:
        """The single error message of a failed command, ignoring its progress messages."""
        final = [
            line for line in self.messages if not line.partition(": ")[2].startswith("waiting")
        ]
        if any(line.startswith("Continue creating array? ") for line in final):
            final = ["; ".join(final)]  # An unanswered question and its reason are one message.
        assert len(final) == 1, self.messages
        assert "Traceback" not in final[0]
        return final[0]


def mdcadm_command(daemon: Daemon, *words: str, socket_path: Path | None = None) -> list[str]:
    place = str(socket_path or daemon.socket)
    return [sys.executable, "-m", "mdcluster.tools.mdcadm", "--socket", place, *words]


def mdcadm(daemon: Daemon, *words: str) -> CommandResult:
    done = fork_server.run(mdcadm_command(daemon, *words))
    return CommandResult(done.returncode, done.stdout, tuple(done.stderr.splitlines()))


def create(daemon: Daemon, name: str, *images: Path) -> CommandResult:
    """Create a raid1 without a resync, whose bitmap bits would change the images seconds later."""
    words = ("--create", name, "-l1", f"-n{len(images)}", "--assume-clean")
    return mdcadm(daemon, *words, *(str(image) for image in images))
