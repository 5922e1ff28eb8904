"""Planted bugs in the rules for renaming an array, each caught by a scenario."""

from dataclasses import replace

import pytest

from mdcluster.core.rules import arrays
from mdcluster.core.rules.renaming import rename
from mdcluster.core.writer.commit.evaluation import ProposalEvaluator
from tests.scenarios.planted.check import assert_caught


def _while_running(state, change, others):
    result = rename(replace(state, active=False, running=()), change, others)
    return replace(state, name=change.name) if hasattr(result, "uuid") else result


BUGS = {
    "renames_a_running_array": (arrays, "rename", _while_running),
    "takes_a_used_name": (arrays, "rename", lambda state, change, _: rename(state, change, ())),
    "frees_the_name_before_the_commit": (ProposalEvaluator, "_under_former_names", lambda *_: ()),
}


@pytest.mark.parametrize("name", BUGS)
def test_is_caught(name, monkeypatch):
    assert_caught(monkeypatch, (*BUGS[name], "rename"))
