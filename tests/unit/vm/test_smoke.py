"""The selection of VM tests by `make test SUITE=vm-smoke`. No guest is started."""

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
SEEDS = 400
COLLECT = f"""
import json, sys, pytest
from tests.vm import smoke

class Report:
    def pytest_collection_finish(self, session):
        selected = [item for item in session.items if item.get_closest_marker("smoke")]
        several = [item for item in selected if not item.get_closest_marker("small")]
        draws = [smoke.sample_tests(session.items, str(seed)) for seed in range({SEEDS})]
        with open(sys.argv[1], "w") as out:
            json.dump([[item.nodeid for item in items] for items in (several, *draws)], out)

sys.exit(pytest.main(["--collect-only", "-qq", "tests/vm"], plugins=[Report()]))
"""


@pytest.mark.parametrize("kernel", ["", "6.1"])
def test_every_run_has_a_two_guest_proof_and_one_other_draw(tmp_path, kernel):
    env = {**os.environ, "MDCLUSTER_VM_SEED": "7", "MDCLUSTER_VM_KERNEL": kernel}
    subprocess.run([sys.executable, "-c", COLLECT, tmp_path / "out"], cwd=ROOT, env=env, check=True)
    selected, *draws = json.loads((tmp_path / "out").read_text())

    assert sorted(selected) == sorted(draws[7]), "no other test of several guests is marked"
    always, others = zip(*draws, strict=True)
    assert all(test.startswith("tests/vm/test_two_guests.py::") for test in always)
    assert len(set(always)) >= (3 if kernel else 6), "each fault, on each kernel"
    files = Counter(Path(test.partition("::")[0]).name for test in others)
    assert 0.4 < (files["test_lab.py"] + files["test_teardown.py"]) / SEEDS < 0.6
    assert files["test_proofs.py"]
    assert not files["test_walk.py"], "it takes eight minutes"
