"""The guide by event and the Python client's example, run word for word in a sandbox.

In a `console` block, the lines after a command must appear in its output, in that order. Spacing
is ignored, and `...` matches any text within a line. A report is repeated until it matches, as the
guide tells its reader to do. Any other command runs once, and must succeed.
"""

import re
import sysconfig
import tempfile
import time
from pathlib import Path

import pytest

from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.user_shell import UserShell

pytestmark = pytest.mark.cluster

DOCS = Path(__file__).parents[2] / "docs"
REPORTS = ("mdcadm --detail", "mdcadm --cluster", "mdcadm --mdstat")
REPEAT_S = 0.5  # Each repetition starts a Python process.


def blocks(page, language):
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```", (DOCS / page).read_text())


def steps(page):
    """Return each command of the page's `console` blocks, with the output that the page shows."""
    return re.findall(r"(?m)^\$ (.*)\n((?:[^$].*\n)*)", "".join(blocks(page, "console")))


def shows(output, shown):
    lines = (" ".join(line.split()) for line in output.splitlines())
    parts = (" ".join(line.split()).split("...") for line in shown.splitlines())
    patterns = (".*".join(map(re.escape, texts)) for texts in parts)
    # All patterns consume the same iterator, which enforces their order.
    return all(any(re.fullmatch(pattern, line) for line in lines) for pattern in patterns)


def follow(shell, command, shown):
    deadline = time.monotonic() + TIMEOUT_S
    done = shell.attempt(command)
    if command.startswith(REPORTS):
        while not shows(done.stdout, shown) and time.monotonic() < deadline:
            time.sleep(REPEAT_S)
            done = shell.attempt(command)
    failure = f"$ {command}\n{done.stdout}\nThe page shows:\n{shown}"
    assert shows(done.stdout, shown), failure
    assert " --add " not in command or "adds a risk" not in done.stdout, failure
    # As in mdadm, --wait exits with 1 if the sync has ended already.
    assert done.returncode in ((0, 1) if command.startswith("mdcadm --wait ") else (0,)), failure


@pytest.mark.parametrize(
    ("shown", "expected"),
    [
        ("State : clean\nb ... up", True),
        ("b ... up\nState : clean", False),
        ("State : cle", False),
        ("State : c.ean", False),
        ("State ... up", False),
    ],
)
def test_shown_lines_match_whole_lines_in_order(shown, expected):
    assert shows("  State :  clean \nother\nb is up\n", shown) is expected


@pytest.mark.soak
def test_the_pages_show_what_the_sandbox_does():
    start, setup = blocks("guide/EVENTS.md", "sh")
    (program,), (printed,) = (blocks("reference/PYTHON.md", kind) for kind in ("python", "text"))
    with tempfile.TemporaryDirectory() as folder:  # `tmp_path` can be too long for socket paths.
        home = Path(folder)
        first = UserShell(home, f"PATH={sysconfig.get_path('scripts')}:$PATH")
        second = UserShell(home, setup)
        with first.running(start, until="Ctrl-C"):
            for command, shown in steps("guide/EVENTS.md"):
                follow(second, command, shown)
            (home / "example.py").write_text(program)
            assert second.run("python ~/example.py") == printed
