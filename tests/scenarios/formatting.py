"""Formatting of effects, messages and states for scenario output. It is the same on every run.

Positions and sizes are printed in MiB (16M), commit versions as term.seq, and the second
incarnation of node a as a'.
"""

from collections.abc import Callable
from typing import Any

from mdcluster.core import effects as fx
from mdcluster.core import messages as msg
from mdcluster.core.model.array import ArrayState, BitmapSlot
from mdcluster.core.model.changes import Change, DryRunPlan
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import CommitVersion, Incarnation
from mdcluster.core.rules.sync import scrubs

SECTORS_PER_MIB = 2048
"""One MiB in 512-byte sectors."""


def incarnation(x: Incarnation) -> str:
    """Format an incarnation as a, a', ... A tilde marks a former owner of a dirty bitmap slot."""
    boot, _, rest = x.boot_id.partition("@")
    return str(x.node) + "'" * (int(boot) - 1) + ("~" if "~" in rest else "")


def incarnations(xs: tuple[Incarnation, ...] | list[Incarnation]) -> str:
    return " ".join(incarnation(x) for x in sorted(xs)) or "nobody"


def version(x: CommitVersion) -> str:
    return f"{x.term}.{x.seq}"


def position(sectors: int) -> str:
    return f"{sectors // SECTORS_PER_MIB}M" if sectors % SECTORS_PER_MIB == 0 else f"{sectors}s"


def span(lo: int, hi: int) -> str:
    return f"{position(lo)}-{position(hi)}" if lo < hi else "nothing"


def change(x: Change) -> str:
    """Format a change as its class name followed by its main fields."""
    words = [type(x).__name__]
    for name in (
        "array",
        "device",
        "incarnation",
        "name",
        "node",
        "target",
        "kind",
        "position_sectors",
    ):
        value = getattr(x, name, None)
        if isinstance(value, Incarnation):
            words.append(incarnation(value))
        elif name == "position_sectors" and value is not None:
            words.append(position(value))
        elif value is not None and value not in words:
            words.append(str(value))
    return " ".join(words)


def plan(x: DryRunPlan | None) -> list[str]:
    """Format a dry run: each change's prepare round, resulting state and applying nodes."""
    out = []
    for outlook in x.changes if x is not None else ():
        need = (
            f"{outlook.round_kind} by {incarnations(outlook.participants)}, then "
            if outlook.round_kind
            else ""
        )
        same = outlook.after == outlook.before
        state = "no change" if same else "; ".join(entry_state(outlook.after))
        out.append(f"({need}{state}; applied by {incarnations(outlook.must_apply)})")
    return out + [f"waits for {why}" for why in (x.waits if x is not None else ())]


def slot(x: BitmapSlot) -> str:
    return f"{x.index}={incarnation(x.incarnation)}{' dirty' if x.dirty else ''}"


def entry_state(x: ArrayState | ClusterState) -> list[str]:
    """Format a committed state as a list of short phrases."""
    if isinstance(x, ClusterState):
        voters = "voters " + ", ".join(f"{v.name}={v.node or 'nobody'}" for v in x.voters)
        gone = ", ".join(f"{g.array} {version(g.version)}" for g in x.tombstones)
        return [voters, f"gone {gone}"] if gone else [voters]
    holders = {m.role: m.device for m in x.in_sync}
    members = ", ".join(
        f"{m.device} {m.state}"
        + (f" for {holders[m.role]}" if m.replacement else "")
        + (f" from {position(m.recovery_sectors)}" if m.recovery_sectors else "")
        + " with a protected cache" * m.protected_cache
        for m in x.members
    )
    idle = "released" if x.released else "stopped"
    out = [members, f"runs on {incarnations(x.running)}" if x.active else idle]
    out += ["read-only"] * x.readonly + ["paused"] * (x.paused_since_s > 0)
    if x.lasting_trust:
        out.append(f"member {x.lasting_trust.number} stays trusted")
    if x.scrub and not scrubs.running(x):
        kind, phase = scrubs.kind_of(x.scrub), x.scrub.phase.name.lower()
        out.append(f"{kind} at {x.scrub.position_sectors // 2048}M: {phase}")
    if x.snapshot:
        out.append(f"snapshot on {x.snapshot.device}" + " not ready" * x.is_splitting)
    if x.slots:
        out.append("slots " + ", ".join(slot(s) for s in x.slots))
    if not x.trusts_bitmap:
        out.append(f"bitmap {x.bitmap}")
    if x.resync_sectors is not None:
        out.append(f"not known to be equal from {position(x.resync_sectors)}")
    if x.repair_sectors is not None:
        out.append(f"repair due from {position(x.repair_sectors)}")
    out += [f"suspect {lo}-{hi}" for lo, hi in x.suspect_ranges]
    out += [f"unreadable {lo}-{hi}" for lo, hi in x.unreadable]
    if x.block_bytes != 512:
        out.append(f"blocks of {x.block_bytes}")
    if x.sync is not None:
        out.append(f"{x.sync.kind} {x.sync.serial} at {position(x.sync.position_sectors)}")
    if x.old_size_sectors is not None:
        out.append(f"{position(x.visible_sectors)} of {position(x.used_sectors)} shown")
    if x.mismatched_sectors:
        out.append(f"{position(x.mismatched_sectors)} found different")
    out += [f"differs in {span(one.lo_sectors, one.hi_sectors)}" for one in x.mismatches]
    return out


def _policy(effect):
    if effect.repair is None:
        return ""
    source = "the majority" if effect.repair.by_majority else "the first copy"
    return f" from {effect.repair.trusted or source}" + ", saving" * effect.repair.saves


def _prepare_flags(x: fx.PrepareDevices | msg.Prepare) -> list[str]:
    return (
        ["to stop"] * x.stopping + ["to be read-only"] * x.readonly + ["unused?"] * x.check_unused
    )


def _key_and_version(x: Any) -> str:
    entry = getattr(x, "entry", x)
    return f"{entry.key} {version(entry.version)}"


def _suspended_range(x: Any) -> str:
    problem = f": {x.problem}" if getattr(x, "problem", "") else ""
    return f"{x.array} {span(x.lo_sectors, x.hi_sectors)}{problem}"


def _no_details(_: Any) -> str:
    return ""


_EFFECTS: dict[type, Callable[[Any], str]] = {
    fx.PersistHardState: lambda e: f"{e.hard_state.term} {e.hard_state.voted_for or '-'}",
    fx.PersistEntry: _key_and_version,
    fx.OpenWriteGate: lambda e: f"term {e.term}",
    fx.CloseWriteGate: _no_details,
    fx.ControlServices: lambda e: f"{e.order.action} {e.order.group}",
    fx.AllowServices: _no_details,
    fx.RebootHost: lambda e: e.why,
    fx.ExtendWatchdog: lambda e: f"to {e.timeout_ms}",
    fx.AllowFeeding: lambda e: "for good" if e.until_ms == fx.ALWAYS else f"until {e.until_ms}",
    fx.WriteSuperblocks: _key_and_version,
    fx.WriteNonces: lambda e: " ".join([e.array, *(m.device for m in e.members)]),
    fx.DropNonces: _no_details,
    fx.EraseSuperblock: lambda e: " ".join(
        [f"{e.device} of {e.array}", *(f"(keeps {node} out)" for node in e.absent)]
    ),
    fx.PrepareDevices: lambda e: " ".join(
        [e.array, *(c.device for c in e.claims), *_prepare_flags(e)]
    ),
    fx.ForgetPrepared: _no_details,
    fx.Apply: _key_and_version,
    fx.LeaveArray: lambda e: e.array + ("" if e.force else " if not in use"),
    fx.UnblockMembers: lambda e: " ".join([e.array, *e.devices]),
    fx.SampleMemberStates: lambda e: e.array,
    fx.ResumeWrites: lambda e: e.array,
    fx.SetSuspendedRange: _suspended_range,
    fx.FailEarly: lambda e: " ".join([e.array, *e.failed]) + ", free" * e.applied_everywhere,
    fx.SuspendAllWrites: lambda e: (
        f"on, except {' '.join(e.spared)}" if e.spared else "on" if e.on else "off"
    ),
    fx.AllowReads: lambda e: f"{e.array} {'on' if e.until_ms else 'off'}",
    fx.PinReads: lambda e: (
        f"{e.array} {'on' if e.on else 'off'}{' avoid ' * bool(e.avoid)}{' '.join(e.avoid)}"
    ),
    fx.ProbeMember: lambda e: f"{e.array} {e.device}",
    fx.SetBits: lambda e: f"{e.array} {span(e.lo_sectors, e.hi_sectors)}",
    fx.MergeBits: lambda e: f"{e.array} of slots {' '.join(map(str, e.slots))}",
    fx.ReadSlot: lambda e: f"{e.array} {e.slot.index}",
    fx.ZeroSlot: lambda e: f"{e.array} {e.index}={incarnation(e.incarnation)}",
    fx.StartSync: lambda e: f"{e.array} {e.kind} at {position(e.position_sectors)}{_policy(e)}",
    fx.LimitSync: lambda e: (
        f"{e.array} up to {position(e.hi_sectors)}"
        + f", lead {position(e.lead_sectors)}" * bool(e.lead_sectors)
    ),
    fx.StopSync: lambda e: e.array,
    fx.Fence: lambda e: incarnation(e.incarnation),
    fx.ClientReply: lambda e: " ".join(
        [f"{e.proposal} {e.state}" + (f": {e.text}" if e.text else ""), *plan(e.plan)]
    ),
    fx.ReadLeaveRecords: lambda e: incarnation(e.incarnation),
    fx.ShutdownComplete: lambda e: "leaving " + " ".join(e.running) if e.running else "",
    fx.Notify: lambda e: " ".join([e.kind, *(f"{k}={v}" for k, v in e.facts)]),
}

_MESSAGES: dict[type, Callable[[Any], str]] = {
    msg.PreVote: lambda m: f"term {m.term}",
    msg.PreVoteReply: lambda m: "granted" if m.granted else f"refused: {m.why}",
    msg.RequestVote: lambda m: (
        f"term {m.term}"
        + (f", named by the writer of {m.transfer_term}" if m.transfer_term else "")
    ),
    msg.Vote: lambda m: f"term {m.term} granted" if m.granted else f"refused: {m.why}",
    msg.Transfer: lambda m: f"term {m.term} to {m.target}" + ", still writing" * m.writing,
    msg.Heartbeat: lambda m: f"round {m.round}",
    msg.HeartbeatAck: lambda m: f"round {m.round}",
    msg.ReportRequest: _no_details,
    msg.NodeReport: lambda m: "; ".join(
        [
            "runs " + (" ".join(m.running) or "nothing"),
            *(f"{h.array} complete {position(h.complete_sectors)}" for h in m.suspended_ranges),
            *(f"{array} unfinished" for array in m.unfinished),
        ]
    ),
    msg.Propose: lambda m: change(m.change),
    msg.ProposeReply: lambda m: m.state + (f": {m.text}" if m.text else ""),
    msg.DryRun: lambda m: ", then ".join(change(x) for x in m.changes),
    msg.DryRunReply: lambda m: " ".join([*plan(m.plan), m.refusal]).rstrip(),
    msg.Replicate: _key_and_version,
    msg.ReplicateAck: _key_and_version,
    msg.Prepare: lambda m: " ".join([m.array, *(c.device for c in m.claims), *_prepare_flags(m)]),
    msg.PrepareReply: lambda m: (
        m.problem or "; ".join(f"misses {d}: {w}" for d, w in m.missing) or "ok"
    ),
    msg.Abandon: _no_details,
    msg.ApplyEntry: _key_and_version,
    msg.ApplyAck: lambda m: _key_and_version(m) + (f": {m.problem}" if m.problem else ""),
    msg.UnblockWrites: _key_and_version,
    msg.Probe: lambda m: f"{m.array} {m.device}",
    msg.ProbeReply: lambda m: m.problem or "ok",
    msg.SuspendRange: lambda m: f"{_suspended_range(m)}, complete {position(m.complete_sectors)}",
    msg.SuspendRangeAck: lambda m: f"{_suspended_range(m)}",
    msg.NodeProfile: _no_details,
    msg.WitnessReport: _no_details,
    msg.ServiceReport: lambda m: m.readiness,
    msg.HostFenced: _no_details,
    msg.ConfirmFence: lambda m: m.incarnation.node,
}

KINDS = frozenset(t.__name__ for t in (*_EFFECTS, *_MESSAGES))
"""The names of all effects and messages that scenario commands accept."""


def effect(x: fx.Effect) -> str:
    return f"{type(x).__name__} {_EFFECTS[type(x)](x)}".rstrip()


def message(x: msg.Message) -> str:
    return f"{type(x).__name__} {_MESSAGES[type(x)](x)}".rstrip()
