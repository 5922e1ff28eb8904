"""Planted bugs that trust the bitmaps for a member which a crashed host may have dropped."""

from dataclasses import replace

import pytest

from mdcluster.core.model.feature_table import Feature
from mdcluster.core.writer.commit.dropped_members import DroppedMembers
from mdcluster.core.writer.commit.evaluation import ProposalEvaluator
from tests.scenarios.planted.check import assert_caught

_judge = ProposalEvaluator._without_trust_in_dropped
_on_fence_pending = DroppedMembers.on_fence_pending


def _assuming(**settings):
    def judge(self, *args):
        config = self._env.config
        self._env.config = replace(config, **settings)
        try:
            return _judge(self, *args)
        finally:
            self._env.config = config

    return ProposalEvaluator, "_without_trust_in_dropped", judge


def _ignoring(method):
    return DroppedMembers, method, lambda *_: None


def _reaches_all(self, incarnation, unreachable):
    _on_fence_pending(self, incarnation, ())


BUGS = {
    "preemption_drops_nothing": (*_ignoring("on_preemption_started"), "dropped-by-preemption"),
    "report_is_forgotten": (*_ignoring("on_failure_reported"), "dropped-and-reported"),
    "gates_are_assumed": (*_assuming(path_retry_ms=2000), "dropped-without-gates"),
    "old_host_has_gates": (Feature.ERROR_GATES, "level", 4, "dropped-level-4"),
    "former_writer_preempted_nobody": (
        *_assuming(uses_reservations=False),
        "dropped-under-former-writer",
    ),
    "harmless_attempt_counts": (DroppedMembers, "on_fence_pending", _reaches_all, "site-power"),
}


@pytest.mark.parametrize("name", BUGS)
def test_is_caught(monkeypatch, name):
    assert_caught(monkeypatch, BUGS[name])
