"""A pseudo-terminal on which a test runs a program, reads the screen and presses keys."""

import fcntl
import os
import re
import select
import struct
import subprocess
import termios
import time
from collections.abc import Callable, Mapping, Sequence
from types import TracebackType
from typing import Any, Final

from tests.timings import TIMEOUT_S

LIMIT_S: Final = TIMEOUT_S
_TOKEN: Final = re.compile(r"\x1b\[(\??)([\d;]*)([A-Za-z])|([\r\n])|([^\x1b\r\n]+)")


class Terminal:
    """A program on a pseudo-terminal, killed on exit. `output` holds all of its output so far."""

    def __init__(
        self,
        command: Sequence[str],
        *,
        columns: int = 80,
        rows: int = 24,
        env: Mapping[str, str] | None = None,
    ) -> None:
        self.output = b""
        around = {**os.environ, "TERM": "xterm-256color", **(env or {})}
        self._fd, slave = os.openpty()
        self.resize(columns, rows)
        self.initial_attributes = self.attributes()
        # The terminal that a session's leader opens first becomes its controlling terminal.
        words = ["/bin/sh", "-c", 'exec "$@" <>"$0"', os.ttyname(slave), *command]
        self._process = subprocess.Popen(
            words, stdout=slave, stderr=slave, env=around, start_new_session=True
        )
        self.pid = self._process.pid
        os.close(slave)

    def __enter__(self) -> Terminal:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._process.kill()
        self._process.wait()
        os.close(self._fd)

    def resize(self, columns: int, rows: int) -> None:
        self.columns, self.rows = columns, rows
        fcntl.ioctl(self._fd, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    def press(self, keys: bytes) -> None:
        os.write(self._fd, keys)

    def hang_up(self) -> None:
        """Close the terminal. The program gets SIGHUP, and I/O errors from then on."""
        os.close(self._fd)
        self._fd = os.open(os.devnull, os.O_RDONLY)

    def attributes(self) -> list[Any]:
        return termios.tcgetattr(self._fd)

    def until_screen(self, wanted: Callable[[str], bool], limit_s: float = LIMIT_S) -> str:
        """Wait until the screen satisfies `wanted`, and return the screen."""
        end_s = time.monotonic() + limit_s
        while not wanted(self.screen()):
            if not self._read(end_s):
                raise AssertionError(f"not shown in time or at all:\n{self.screen()}")
        return self.screen()

    def until_output(self, text: bytes, limit_s: float = LIMIT_S) -> None:
        end_s = time.monotonic() + limit_s
        while text not in self.output:
            assert self._read(end_s), f"{text!r} was not sent: {self.output!r}"

    def until_new_output(self, text: bytes) -> None:
        """Wait until the program prints `text`, ignoring the output that was already read."""
        before = len(self.output)
        self.until_screen(lambda _: text in self.output[before:])

    def wait_exit(self, limit_s: float = LIMIT_S) -> int:
        """Read the program's output until it exits, and return its exit code."""
        end_s = time.monotonic() + limit_s
        while self._read(end_s):
            pass
        assert time.monotonic() < end_s, f"it goes on:\n{self.screen()}"
        return self._process.wait()

    def _read(self, end_s: float) -> bool:
        """Read more output. Return False after the deadline `end_s`, or if the program is gone."""
        if not select.select([self._fd], [], [], max(end_s - time.monotonic(), 0))[0]:
            return False
        try:
            data = os.read(self._fd, 65536)
        except OSError:  # EIO means that the other end is closed.
            return False
        self.output += data
        return bool(data)

    def screen(self) -> str:
        """Render the visible screen, without trailing blanks or lines that have scrolled away."""
        rows = [""] * self.rows
        row = column = 0
        for mode, digits, letter, move, text in _TOKEN.findall(
            self.output.decode(errors="replace")
        ):
            if move:
                column = 0
                row += move == "\n"
            elif text:
                line = rows[row].ljust(column)
                rows[row] = line[:column] + text + line[column + len(text) :]
                column += len(text)
            elif letter == "H":
                at = [int(part) for part in digits.split(";") if part] or [1, 1]
                row, column = at[0] - 1, at[-1] - 1
            elif letter == "K":
                rows[row] = "" if digits == "2" else rows[row][:column]
            elif letter == "A":
                row -= int(digits or 1)
            elif letter == "J" or (mode and digits == "1049"):
                rows = [""] * self.rows
            while row >= self.rows:
                rows, row = [*rows[1:], ""], row - 1
        return "\n".join(line.rstrip() for line in rows)
