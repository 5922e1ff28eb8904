"""Every apply can finish, whatever a disk does at the moment of one of its steps.

Once the fault is over, all writes must flow again without an administrator. No host may be fenced
or leave an array, and no member in sync may lack an acknowledged write.

`MDCLUSTER_VM_CASES` is a regular expression that selects cases by name (`cluster/apply_cases.py`).
"""

import os
import re

import pytest

from tests.vm.cluster.apply_cases import all_cases
from tests.vm.cluster.many_arrays import booted
from tests.vm.cluster.struck_applies import DISKS, StruckApplies
from tests.vm.lab.kernel_log import KernelLog

AT_ONCE = 48
CASES = [x for x in all_cases() if re.search(os.environ.get("MDCLUSTER_VM_CASES", ""), x.name)]
BATCHES = [
    pytest.param(
        CASES[first : first + AT_ONCE], id=str(number), marks=[pytest.mark.long] * bool(first)
    )
    for number, first in enumerate(range(0, len(CASES), AT_ONCE))
]


@pytest.mark.parametrize("cases", BATCHES)
def test_writes_flow_again(kernel, cases, tmp_path):
    with booted(len(cases) * len(DISKS), kernel) as lab:
        cluster, kernel_log = StruckApplies(lab, cases), KernelLog(lab)
        try:
            cluster.set_up()
            problems = cluster.play() + kernel_log.new_problems()
        finally:
            cluster.save_evidence(tmp_path)
    assert not problems, "\n".join([f"the logs, --why and md's state are in {tmp_path}", *problems])
