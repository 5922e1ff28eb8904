"""Planted bugs in the rules that protect the last good copy."""

from dataclasses import replace

import pytest

from mdcluster.core import writer
from mdcluster.core.leader import commits, resync
from mdcluster.core.leader.former_writers import FormerWriters
from mdcluster.core.leader.repairing import RepairScheduler
from mdcluster.core.local import asks, departures
from mdcluster.core.rules import bad_sectors, voters
from tests.scenarios.planted import assert_caught

_WITHIN, _STEP = bad_sectors.within_array, RepairScheduler.next_step
_HEARD, _PROPOSE = FormerWriters.on_heartbeat, writer.Writer.on_propose

BUGS = {
    "an overwritten member stays": (
        departures,
        "is_dispensable",
        lambda *_: False,
        "member-overwritten",
    ),
    "one of two overwritten members goes": (
        departures,
        "is_dispensable",
        lambda *_: True,
        "member-overwritten",
    ),
    "a failure need not be on disk": (
        commits,
        "is_unrecorded",
        lambda *_: False,
        "failure-reaches-disk",
    ),
    "a failure is applied while no survivor answers": (
        commits,
        "awaits_path",
        lambda *_: False,
        "failure-reaches-disk",
    ),
    "writers are not listed": (
        writer,
        "with_writer",
        lambda cluster, *_: cluster,
        "former-writer-release",
    ),
    "any answer clears a former writer": (
        FormerWriters,
        "on_heartbeat",
        lambda self, life, writing: _HEARD(self, life, writing=False),
        "former-writer-stalls",
    ),
    "a transfer clears nothing": (
        writer,
        "with_writer",
        lambda cluster, life, _: voters.with_writer(cluster, life),
        "former-writer-transfer",
    ),
    "no repair beside a recovery": (
        RepairScheduler,
        "next_step",
        lambda self, state, stuck, **keywords: _STEP(self, state, **keywords),
        "recovery-full-list",
    ),
    "a window is listed whole or not at all": (
        resync,
        "that_fit",
        lambda state, new: new if bad_sectors.that_fit(state, new) == new else (),
        "recovery-full-list",
    ),
    "a shrink drops the list": (
        bad_sectors,
        "within_array",
        lambda state, _: _WITHIN(state),
        "shrink-keeps-unreadable",
    ),
    "every refusal is final": (asks, "_may_resurface", lambda *_: False, "create-outcome-unknown"),
    "a proposal of any term is taken": (
        writer.Writer,
        "on_propose",
        lambda self, sender, msg: _PROPOSE(self, sender, replace(msg, term=self._node.ledger.term)),
        "late-proposal",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_caught(monkeypatch, name):
    assert_caught(monkeypatch, BUGS[name])
