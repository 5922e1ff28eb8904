"""The shared backoff, and the rule that no retry doubles its delay by hand."""

import re
from pathlib import Path

from mdcluster.core.backoff import doubled

ROOT = Path(__file__).parents[3]


def test_a_delay_doubles_up_to_its_limit():
    assert [doubled(50, 300, n) for n in (-1, 0, 1, 2, 3)] == [50, 50, 100, 200, 300]
    assert doubled(0.1, 5.0, 10**6) == 5.0


def test_every_backoff_uses_the_helper():
    by_hand = re.compile(r"min\((2 \* [\w.]+_m?s\b|[\w.]+_m?s (\* 2|<<))", re.IGNORECASE)
    files = (p for top in ("mdcluster", "daemon", "tools") for p in (ROOT / top).rglob("*.py"))
    found = [path.name for path in files if by_hand.search(path.read_text())]
    assert found == ["bind_mount.py"]  # It also runs as a script, without the package.
