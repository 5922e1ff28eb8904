"""A check that each cause of waiting and each procedure in `TROUBLESHOOTING.md` has a test."""

import re
from pathlib import Path

from mdcluster.core.model.waits import WaitCause
from tests.cluster.support.cure_cases import CASES, TESTED_ELSEWHERE

TESTS = Path(__file__).parents[2]


def test_every_troubleshooting_topic_has_a_test():
    guide = (TESTS.parent / "docs/guide/TROUBLESHOOTING.md").read_text()
    procedures = guide[guide.index("## Lost quorum") :]
    headings = re.findall(r"^#+ (.+)", procedures, re.MULTILINE)
    reasons = re.findall(r"^\* \*\*([^,.*]+)", procedures, re.MULTILINE)
    covered = {topic for topics in CASES.values() for topic in topics} | TESTED_ELSEWHERE.keys()
    assert covered == {*WaitCause, *headings, *reasons}
    for place in TESTED_ELSEWHERE.values():
        path, name = place.split("::")
        assert f"def {name}" in (TESTS / path).read_text()
