"""The scenarios in read-lease/: a spectator reads only members that a writer recently confirmed."""

from pathlib import Path

import pytest

from tests.scenarios.runner import Runner

SCENARIOS = sorted(Path(__file__).with_name("read-lease").glob("*.txt"))


class ReadLeaseRunner(Runner):
    def is_reads(self, array, name):
        """`reads r0 s` is true while spectator s has a valid read lease for the array."""
        return self.world.now_ms < self._host(name).reads_until_ms.get(array, 0)


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_scenario(path, rewrite):
    text = ReadLeaseRunner(path).run()
    if rewrite:
        path.write_text(text, encoding="utf-8")
    assert text == path.read_text(encoding="utf-8")
