"""Draws the README's picture from `mdcadm --watch` in a sandbox."""

import re
import sysconfig
import tempfile
from html import escape
from pathlib import Path

from rich.console import Console
from rich.text import Text

from tests.cluster.support.user_shell import UserShell
from tests.terminal import Terminal

PICTURE = Path(__file__).parents[1] / "docs/guide/watch.svg"
COLUMNS, ROWS = 88, 22
CELL_WIDTH, CELL_HEIGHT, MARGIN = 8.4, 19, 14
COLOURS = {1: "#ff7b72", 2: "#7ee787", 3: "#e3b341", 6: "#76e3ea"}  # by ANSI number
SET_UP = """
mdcadm --create /dev/md/data --level=1 --raid-devices=2 --assume-clean disks/a disks/b
mdcadm --wait-ready /dev/md/data
mdcadm --sync-speed=10M
"""
REPLACE = "mdcadm /dev/md/data --fail disks/a --add disks/c"


def capture() -> list[Text]:
    """Return the screen's lines during a recovery."""
    with tempfile.TemporaryDirectory() as folder:
        first = UserShell(Path(folder), f"PATH={sysconfig.get_path('scripts')}:$PATH")
        second = UserShell(Path(folder), f"cd {folder}/sandbox && . ./env")
        with first.running("mdclusterd --sandbox sandbox", until="Ctrl-C"):
            second.run(SET_UP)
            watch = ["sh", "-c", f"{second.setup}; unset NO_COLOR; exec mdcadm --watch"]
            with Terminal(watch, columns=COLUMNS, rows=ROWS) as terminal:
                terminal.until_output(b"/dev/md/data")
                second.run(REPLACE)
                terminal.until_screen(lambda screen: "[========" in screen)
    # The view redraws whole rows, so the last text sent to each row is on the screen.
    _, *parts = re.split(r"\x1b\[(\d+);1H", terminal.output.decode())
    rows = dict(zip(map(int, parts[::2]), parts[1::2], strict=True))
    return [Text.from_ansi(rows[number]) for number in sorted(rows)]


def svg(lines: list[Text]) -> str:
    width, height = COLUMNS * CELL_WIDTH + 2 * MARGIN, len(lines) * CELL_HEIGHT + 2 * MARGIN
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width:.0f}" height="{height}" '
        'font-family="DejaVu Sans Mono, Menlo, Consolas, monospace" font-size="14" fill="#e6edf3">',
        "<!-- Made by `python -m tests.watch_picture`; do not edit. -->",
        '<rect width="100%" height="100%" rx="6" fill="#161b22"/>',
    ]
    for row, line in enumerate(lines, 1):
        spans = ""
        for text, style, _ in line.render(Console()):
            look = ' font-weight="bold"' if style and style.bold else ""
            look += f' fill="{COLOURS[style.color.number]}"' if style and style.color else ""
            spans += f"<tspan{look}>{escape(text)}</tspan>"
        y = MARGIN + row * CELL_HEIGHT - 5
        parts.append(f'<text x="{MARGIN}" y="{y}" xml:space="preserve">{spans}</text>')
    return "\n".join([*parts, "</svg>\n"])


if __name__ == "__main__":
    PICTURE.write_text(svg(capture()))
