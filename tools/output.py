"""Where ``mdcadm`` prints: reports on stdout, messages on stderr, one line each."""

from __future__ import annotations

import json
import os
import select
import sys
from contextlib import suppress
from typing import Any, TextIO

from mdcluster.control.shape import plain
from mdcluster.devnames import is_number
from mdcluster.texts import printable
from mdcluster.tools.cli.values import NAME_MAX

NAME = "mdcadm"
ASKED_MAX = 5
_COLOURS = {"green": "32", "yellow": "33", "red": "31", "bold": "1"}


class Output:
    """quiet: say only what went wrong."""

    def __init__(self, out: TextIO, err: TextIO, quiet: bool = False) -> None:
        self.out = out
        self.err = err
        self.quiet = quiet

    def print(self, text: str) -> None:
        """A report, or a part of one, as it is."""
        self.out.write(text)

    def print_json(self, value: Any) -> None:
        """One document: dataclasses as objects, sizes in sectors, UUIDs as they came."""
        json.dump(plain(value), self.out, indent=2, sort_keys=False)
        self.out.write("\n")

    def print_json_line(self, value: Any) -> None:
        """One document on one line, and out it goes: for streams."""
        json.dump(plain(value), self.out, separators=(",", ":"))
        self.out.write("\n")
        self.out.flush()

    def say(self, text: str) -> None:
        """A message, as mdadm gives them."""
        if not self.quiet:
            self.error(text)

    def error(self, text: str) -> None:
        """A message that --quiet does not hide."""
        with suppress(OSError):  # there is no other place to tell it
            self.err.write(f"{NAME}: {one_line(text)}\n")
            self.err.flush()

    def ask(self, reason: str, question: str) -> bool | None:
        """Whether the answer is yes (util.c, ask); None if nobody is there to give one."""
        self.error(reason)
        for _ in range(ASKED_MAX):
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
        """At once: who is to answer has to see it."""
        with suppress(OSError):
            self.err.write(text)
            self.err.flush()

    def read_by_somebody(self) -> bool:
        """False once the other end of a pipe is closed: then a stream has no reason to go on."""
        try:
            poll = select.poll()
            poll.register(self.out, select.POLLERR)
        except (OSError, ValueError):  # no file at all
            return True
        return not any(found & select.POLLERR for _, found in poll.poll(0))

    @property
    def terminal(self) -> bool:
        return self.out.isatty()

    def paint(self, text: str, colour: str) -> str:
        """In colour on a terminal, unless NO_COLOR is set (no-color.org) or it is a dumb one."""
        plain_wanted = os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb"
        if plain_wanted or not self.terminal:
            return text
        return f"\x1b[{_COLOURS[colour]}m{text}\x1b[0m"


def ready_streams() -> None:
    """What was closed (`2>&-`) leads nowhere: else the next file that is opened takes its place.
    What a stream cannot show is escaped: a name from a disk must not end in a traceback."""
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


def nobody_reads() -> None:
    """The pipe is closed: stdout leads nowhere from here on, or python complains at its end."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)


def one_line(text: str) -> str:
    """What fits a message: no line ends, nothing a terminal would act on."""
    joined = "; ".join(line.strip() for line in text.splitlines() if line.strip())
    return printable(joined)


def duration(ms: int) -> str:
    """``250 ms``, ``12.5 s``, ``3 min``, ``2.0 h``."""
    if ms < 1000:
        return f"{ms} ms"
    if ms < 120_000:
        return f"{ms / 1000:.1f} s"
    if ms < 7_200_000:
        return f"{ms // 60_000} min"
    return f"{ms / 3_600_000:.1f} h"


def device_of(name: str) -> str:
    """The device of an array as mdadm names it: /dev/md0 for 0, unless that is another array."""
    link, device = link_of(name), f"/dev/md{name}"
    if not is_number(name):
        return link
    free = not os.path.exists(device) and not os.path.exists(link)
    return device if free or os.path.realpath(link) == device else link


def link_of(name: str) -> str:
    """The array's link in /dev/md (mdadm print_escape); a UUID stays as it is."""
    if len(name) > NAME_MAX:
        return name
    return "/dev/md/" + name.replace(" ", "_").replace("\t", "_").replace("/", "-")
