"""A full-screen terminal display that redraws only the lines that changed.

`rich.live.Live` redraws every line each time, which is noticeable on a slow connection.
"""

import os
import termios
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, TextIO

from rich.console import Console
from rich.text import Text

_QUIT_KEYS: Final = (b"q", b"Q", b"\x03", b"\x04")
_TERMIOS_LFLAG_INDEX: Final = 3
_TERMIOS_CC_INDEX: Final = 6


class Screen:
    """A context manager that takes over the terminal and always restores it on exit.
    Key presses are read from `keyboard`, which is ignored unless it is a terminal."""

    def __init__(self, out: TextIO, keyboard: TextIO) -> None:
        self._console = Console(file=out, highlight=False, markup=False, emoji=False)
        self._out = out
        self._keyboard = keyboard if keyboard.isatty() else None
        self._saved_termios: list[Any] = []
        self._shown_lines: list[str] = []
        self._size = (0, 0)

    def __enter__(self) -> Screen:
        if self._keyboard is not None:
            self._saved_termios = termios.tcgetattr(self._keyboard)
            mode = termios.tcgetattr(self._keyboard)
            mode[_TERMIOS_LFLAG_INDEX] &= ~(termios.ICANON | termios.ECHO)
            # Disable Ctrl-Z, which would suspend the program without restoring the terminal.
            mode[_TERMIOS_CC_INDEX][termios.VSUSP] = b"\0"
            termios.tcsetattr(self._keyboard, termios.TCSADRAIN, mode)
        self._console.set_alt_screen(True)
        self._console.show_cursor(False)
        self._out.flush()
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(OSError):  # After a hangup there is no terminal to restore.
            self._console.show_cursor(True)
            self._console.set_alt_screen(False)
            self._out.flush()
        if self._keyboard is not None:
            with suppress(termios.error):
                termios.tcsetattr(self._keyboard, termios.TCSADRAIN, self._saved_termios)

    @property
    def input_streams(self) -> list[TextIO]:
        return [] if self._keyboard is None else [self._keyboard]

    def quit_pressed(self) -> bool:
        """Return whether a quit key was pressed. Call this only if `input_streams` is readable."""
        assert self._keyboard is not None
        try:
            pressed = os.read(self._keyboard.fileno(), 256)
        except OSError:
            return True
        return not pressed or any(key in pressed for key in _QUIT_KEYS)

    def size(self) -> tuple[int, int]:
        """Return the terminal's current (columns, rows)."""
        try:
            size = os.get_terminal_size(self._out.fileno())
        except OSError, ValueError:
            return 80, 24
        return size.columns or 80, size.lines or 24

    def draw(self, lines: Sequence[Text], size: tuple[int, int]) -> None:
        """Draw `lines`, which must fit in `size`. A change of size redraws the whole screen."""
        columns, rows = size
        made = [self._render(line, columns) for line in lines]
        made += ["\x1b[K"] * (rows - len(made))
        begin = ""
        if size != self._size:
            self._size, self._shown_lines, begin = size, ["\x1b[K"] * rows, "\x1b[2J"
        changed = [
            f"\x1b[{row};1H{line}"
            for row, (line, old) in enumerate(zip(made, self._shown_lines, strict=True), 1)
            if line != old
        ]
        self._shown_lines = made
        if begin or changed:
            self._out.write(begin + "".join(changed))
            self._out.flush()

    def _render(self, line: Text, columns: int) -> str:
        """Render `line`, with a clear-to-end-of-row code unless the line fills the whole row."""
        with self._console.capture() as capture:
            self._console.print(line, end="", no_wrap=True, overflow="ignore", crop=False)
        return capture.get() + ("\x1b[K" if line.cell_len < columns else "")
