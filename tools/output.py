"""Output of `mdcadm`: reports on stdout, and messages on stderr."""

import json
import os
import sys
from typing import Any, TextIO
lazy import select
lazy from contextlib import suppress

from mdcluster.control.json_records import to_json
from mdcluster.core.model.cures import cures_of
from mdcluster.formatting import printable
from mdcluster.host.devnames import is_numeric_name
from mdcluster.tools.cli.values import NAME_MAX
from mdcluster.tools.layout import message_lines, terminal_width

PROGRAM_NAME = "mdcadm"
PROMPTS_MAX = 5
_COLOURS = {"green": "32", "yellow": "33", "red": "31", "bold": "1"}


class Output:
    """The output streams of a command. `quiet` suppresses all messages except errors."""

    def __init__(self, out: TextIO, err: TextIO, quiet: bool = False) -> None:
        self.out = out
        self.err = err
        self.quiet = quiet

    def print(self, text: str) -> None:
        self.out.write(text)

    def print_json(self, value: Any) -> None:
        json.dump(to_json(value), self.out, indent=2, sort_keys=False)
        self.out.write("\n")

    def print_json_line(self, value: Any) -> None:
        json.dump(to_json(value), self.out, separators=(",", ":"))
        self.out.write("\n")
        self.out.flush()

    def info(self, text: str) -> None:
        if not self.quiet:
            self.error(text)

    def error(self, text: str) -> None:
        """Print a message. It is one line, for logs and scripts, unless stderr is a terminal."""
        prefix = f"{PROGRAM_NAME}: "
        lines = [prefix + one_line(text)]
        if width := terminal_width(self.err):
            safe = text if text.isprintable() else one_line(text)
            lines = [*message_lines(safe, cures_of(text), width, prefix, "  ")]
        with suppress(OSError):  # A failure of stderr cannot be reported anywhere.
            self.err.write("".join(f"{line}\n" for line in lines))
            self.err.flush()

    def ask(self, reason: str, question: str) -> bool | None:
        """Print `reason` and ask a yes/no question, as mdadm does. Return None at end of input."""
        self.error(reason)
        for _ in range(PROMPTS_MAX):
            self._prompt(question)
            answer = sys.stdin.readline()
            if not answer:
                self._prompt("\n")
                return None
            if answer[0] in "yYnN":
                return answer[0] in "yY"
            question = "(y/n) "
        return False

    def _prompt(self, text: str) -> None:
        with suppress(OSError):
            self.err.write(text)
            self.err.flush()

    def stdout_has_reader(self) -> bool:
        try:
            poll = select.poll()
            poll.register(self.out, select.POLLERR)
        except OSError, ValueError:  # The stream has no file descriptor.
            return True
        return not any(found & select.POLLERR for _, found in poll.poll(0))

    @property
    def is_terminal(self) -> bool:
        return self.out.isatty()

    def colourize(self, text: str, colour: str) -> str:
        """Colour `text` if stdout is a capable terminal and NO_COLOR (no-color.org) is unset."""
        plain_wanted = os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb"
        if plain_wanted or not self.is_terminal:
            return text
        return f"\x1b[{_COLOURS[colour]}m{text}\x1b[0m"


def prepare_streams() -> None:
    """Open closed standard streams on /dev/null, so that no later file takes their descriptors.
    Also escape unencodable output, so that a name read from a disk cannot cause a traceback."""
    for fd, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is None:
            nowhere = os.open(os.devnull, os.O_RDWR)
            if nowhere != fd:
                os.dup2(nowhere, fd)
                os.close(nowhere)
            stream = open(fd, "r" if fd == 0 else "w", encoding="utf-8", closefd=False)  # noqa: SIM115
            setattr(sys, name, stream)
    for shown in (sys.stdout, sys.stderr):
        if hasattr(shown, "reconfigure"):
            shown.reconfigure(errors="backslashreplace")


def discard_stdout() -> None:
    """Redirect stdout to /dev/null after a broken pipe, so that the flush at exit cannot fail."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)


def one_line(text: str) -> str:
    joined = "; ".join(line.strip() for line in text.splitlines() if line.strip())
    return printable(joined)


def waiting_text(reason: str) -> str:
    """Put "waiting" before the reason for a delay, without doubling that word."""
    return reason if reason.startswith("waiting ") else f"waiting: {reason}"


def duration(ms: int) -> str:
    if ms < 1000:
        return f"{ms} ms"
    if ms < 120_000:
        return f"{ms / 1000:.1f} s"
    if ms < 7_200_000:
        return f"{ms // 60_000} min"
    return f"{ms / 3_600_000:.1f} h"


def array_path(name: str) -> str:
    """Return the array's path. Array "0" is /dev/md0, unless another array uses that device."""
    link, device = array_link(name), f"/dev/md{name}"
    if not is_numeric_name(name):
        return link
    free = not os.path.exists(device) and not os.path.exists(link)
    return device if free or os.path.realpath(link) == device else link


def array_link(name: str) -> str:
    """Return the array's /dev/md link, escaped as in mdadm. A UUID is returned unchanged."""
    if len(name) > NAME_MAX:
        return name
    return "/dev/md/" + name.replace(" ", "_").replace("\t", "_").replace("/", "-")
