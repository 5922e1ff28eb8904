"""Planted bugs in the rules that keep many arrays writing: steady arrays, the grace and pacing."""

from dataclasses import replace

import pytest

from mdcluster.core.liveness.write_grace import WriteGrace, is_steady
from mdcluster.core.local.proposer import Proposer
from mdcluster.core.local.read_pinning import ReadPinning
from mdcluster.core.model.array import MemberState
from mdcluster.core.writer import auto_re_add, pacer
from mdcluster.core.writer.commit import catch_up, rounds, start_progress
from mdcluster.core.writer.reconciler import Reconciler
from tests.scenarios import md
from tests.scenarios.runner import Runner, scenario_path
from tests.scenarios.script import ScenarioError

FOREVER_MS = 10**9
_md_is_steady = md.Md._is_steady
_begin_grace = WriteGrace.begin
_transfer = Reconciler._transfer_writer_for_sync
_update_pins = ReadPinning.update


def _steady_despite(field):
    """The driver judges md, so these bugs are planted in the model: it overlooks one field."""

    def overlooks(host, array):
        real = getattr(host, field)
        setattr(host, field, type(real)())
        try:
            return _md_is_steady(host, array)
        finally:
            setattr(host, field, real)

    return md.Md, "_is_steady", overlooks


def _steady_despite_a_sync(stored, in_use):
    return is_steady(replace(stored, sync=None), in_use)


def _steady_despite_other_members(stored, _):
    return is_steady(stored, {m.device: m.state is MemberState.IN_SYNC for m in stored.writable})


def _endless_grace(grace, arrays):
    _begin_grace(grace, arrays)
    grace.until_ms += FOREVER_MS


def _transfer_waits_afresh(reconciler, state):
    reconciler._transfer_due_ms = None
    _transfer(reconciler, state)


def _pins_ignore_a_lost_writer(pinning, *args, **options):
    _update_pins(pinning, *args, **options | {"without_writer": False})


# Each bug has the `setattr` arguments, its scenario, and the command that must fail there.
BUGS = {
    "steady_despite_a_range": (
        *_steady_despite("suspended_ranges"),
        "restart-not-steady",
        ":10: until not holds r0 c",
    ),
    "steady_despite_a_pending_failure": (
        *_steady_despite("write_pending"),
        "restart-not-steady",
        ":23: until not holds r0 c",
    ),
    "steady_despite_other_members": (
        *(md, "is_steady", _steady_despite_other_members),
        "restart-not-steady",
        "expect holds r1 c",
    ),
    "steady_despite_a_sync": (
        *(md, "is_steady", _steady_despite_a_sync),
        "restart-not-steady",
        "expect holds r2 c",
    ),
    "grace_never_ends": (
        *(WriteGrace, "begin", _endless_grace),
        "restart-invisible",
        "expect holds r0 a",
    ),
    "grace_despite_a_lockout": (
        *(WriteGrace, "end", lambda _: None),
        "restart-locked-out",
        "expect holds r0 c",
    ),
    "pacer_keeps_long_work": (
        *(pacer, "COUNTS_FOR_MS", FOREVER_MS),
        "many-arrays-sync-starts",
        "expect saw StartSync r4",
    ),
    "queued_starts_time_out": (
        *(rounds, "OPENS_PER_DEADLINE", 1000),
        "many-arrays-starts",
        "expect not saw ClientReply",
    ),
    "completed_starts_renew_no_round": (
        *(start_progress.StartProgress, "last_progress_ms", lambda *_: 0),
        "many-arrays-scan-behind-starts",
        "expect not saw ClientReply p3",
    ),
    "syncs_compete_with_starts": (
        *(Reconciler, "yields_to_starts", lambda *_: False),
        "many-arrays-starts-before-syncs",
        "expect not saw a: Apply r0",
    ),
    "syncs_compete_with_services": (
        *(start_progress.StartProgress, "_own_starting_failovers", lambda _: ()),
        "many-failovers-before-syncs",
        "expect not saw a: StartSync",
    ),
    "hung_services_hold_up_syncs": (
        *(start_progress, "BUSY_MAX_MS", FOREVER_MS),
        "many-failovers-before-syncs",
        "expect saw a: StartSync r0",
    ),
    "a_waiting_activation_sleeps_through_the_fence": (
        *(Proposer, "on_applied", lambda *_: None),
        "exclusive-waiting-activation",
        "expect runs r0 a",
    ),
    "unowned_arrays_compete_with_starts": (
        *(Reconciler, "yields_to_starts", lambda *_: False),
        "many-arrays-unowned",
        "expect not saw WriteSuperblocks r2",
    ),
    "unowned_arrays_all_start_at_once": (
        *(Reconciler, "_admit_unowned", lambda self, state: not self.yields_to_starts(state)),
        "many-arrays-unowned",
        "expect not saw WriteSuperblocks r6",
    ),
    "a_slow_commit_costs_a_repair_its_turn": (
        *(Reconciler, "_is_repair_under_way", lambda _: False),
        "crash-repair-keeps-turn",
        "expect not saw WriteSuperblocks r1",
    ),
    "re_adds_postponed_without_limit": (
        *(auto_re_add, "_BURST_MAX_MS", FOREVER_MS),
        "many-arrays-re-add-burst",
        "expect member x0 x0b in_sync",
    ),
    "transfer_waits_without_limit": (
        *(Reconciler, "_transfer_writer_for_sync", _transfer_waits_afresh),
        "transfer-waits-for-re-add",
        "expect writer b",
    ),
    "transfer_cuts_a_re_add_short": (
        *(Reconciler, "_has_work_to_finish", lambda _: False),
        "transfer-waits-for-re-add",
        "expect writer a",
    ),
    "no_resends_while_the_hash_changes": (
        *(catch_up, "_BUSY_PAUSE_MS", FOREVER_MS),
        "many-arrays-catch-up",
        "expect not holds r0 c",
    ),
    "shared_reads_unpinned_without_a_writer": (
        *(ReadPinning, "update", _pins_ignore_a_lost_writer),
        "pinned-reads-exclusive",
        "expect saw b: PinReads r0 on",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(monkeypatch, name):
    *patch, scenario, command = BUGS[name]
    monkeypatch.setattr(*patch)
    with pytest.raises(ScenarioError, match=command):
        Runner(scenario_path(scenario)).run()
