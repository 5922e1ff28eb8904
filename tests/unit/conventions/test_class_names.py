"""A public class name has one meaning in the source, so that a search finds one definition."""

import re
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).parents[3]
DEFINED_TWICE = {
    "AdoptedElsewhere": "an event, and the verdict on a write that leads to it",
    "Cause": "of a failover's move, and of an outcome in a forecast",
    "Loss": "of a host or a disk in a forecast, and of data in a sync",
    "Shortfall": "of a quorum, and of an outcome in a forecast",
    "Stage": "of a failover, and of a commit",
}
"""The exceptions. Both classes of each pair are in the core, in parts with separate subjects."""


def test_no_public_class_name_is_defined_twice():
    files_by_name = defaultdict(list)
    for top in ("mdcluster", "daemon", "tools"):
        for file in (ROOT / top).rglob("*.py"):
            for name in re.findall(r"^class ([A-Z]\w*)", file.read_text(), re.MULTILINE):
                files_by_name[name].append(str(file.relative_to(ROOT)))
    repeated = {name: files for name, files in files_by_name.items() if len(files) > 1}
    for name in DEFINED_TWICE:
        files = repeated.pop(name, ())
        assert len(files) == 2, f"{name} needs no exception any more, or has a third class"
        assert all(file.startswith("mdcluster/core/") for file in files)
    assert repeated == {}, "give one class of each pair a more specific name"
