"""The cluster's timeouts, and the inequalities that make them safe.

Every inequality that the protocol relies on is a row of `RULES`, with its reason. A daemon does not
start with timings that break a rule. All spans are whole milliseconds.

The only assumption about clocks (a node's `boottime_ms`, a watchdog, a device's timer) is that
each runs within `drift_ppm` of the true rate, apart from a watchdog's `longest_period_ms`. They
share no origin, and messages may be delayed without limit. Therefore:

* A node that must *stop* in time counts `shorten_for_drift(span)`: at most `span` of true time.
* A node that must *wait* counts `lengthen_for_drift(span)`: at least `span` of true time.

The layout follows the proof in sanlock's `timeouts.h`. `mdcadm --check-timing` prints it.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass, fields, replace

PPM = 1_000_000
CLOCK_TICK_MS = 1
"""Clocks are read in whole milliseconds, so a span may seem this much longer than it was."""

ELECTION_SPREAD_MIN_MS = 100
"""The smallest range of election timeouts. It is enough for an election on a LAN, with fsync."""

WATCHDOG_TIMEOUTS_TO_RESET = 3
"""Up to this many watchdog timeouts pass between a node's last permitted feed and its reset."""

SLEW_MAX_PERCENT = 10
"""How much a time daemon can slow the kernel's clock (adjtimex(2)). chronyd uses up to 8.3 %."""

WATCHDOG_FEED_MAX_MS = 500
"""Feeding at least this often leaves a paused daemon nearly the whole watchdog timeout."""

WATCHDOG_RESOLUTION_MS = 1000
"""Linux sets a watchdog in whole seconds (WDIOC_SETTIMEOUT, Documentation/watchdog)."""


def longest_period_ms(timeout_ms: int) -> int:
    """Return how long a watchdog's period can last. softdog counts on the kernel's slewed clock."""
    return -(-timeout_ms * 100 // (100 - SLEW_MAX_PERCENT))


@dataclass(frozen=True, slots=True)
class Timing:
    """The timings of a cluster, in milliseconds (`drift_ppm` is in parts per million).

    All nodes use the same values, and `joint_timing.py` explains how they change. The constructor
    checks nothing, so that `violations` can report all errors together.
    """

    heartbeat_ms: int = 250
    lease_ms: int = 2000
    election_min_ms: int = 2100
    election_max_ms: int = 2500
    drift_ppm: int = 2000
    io_lease_ms: int = 3000
    grace_ms: int = 300  # time to suspend writes after the I/O lease expires
    suspect_ms: int = 1500  # silence after which a node is suspected to be dead
    evict_ms: int = 3200  # silence after which a node is marked for fencing
    apply_deadline_ms: int = 10000
    prepare_deadline_ms: int = 10000
    probe_deadline_ms: int = 4000
    hold_deadline_ms: int = 5000  # time for a node to confirm a suspended range
    write_deadline_ms: int = 10000
    device_timeout_ms: int = 30000  # how long a stopped host's write may still reach a disk
    watchdog_ms: int = 0
    retry_min_ms: int = 50
    retry_max_ms: int = 2000
    checkpoint_ms: int = 1000  # the interval between sync checkpoints
    hold_target_ms: int = 100  # how long a sync window should delay a write
    fence_delay_ms: int = 6500  # silence after which fencing may act on a node

    def shorten_for_drift(self, span_ms: int) -> int:
        """Return how long a clock may count so that at most `span_ms` of true time passes."""
        return span_ms * (PPM - self.drift_ppm) // PPM

    def lengthen_for_drift(self, span_ms: int) -> int:
        """Return how long a clock must count for at least `span_ms` of true time to pass."""
        return -(-span_ms * (PPM + self.drift_ppm) // PPM) + CLOCK_TICK_MS

    def on_any_clock(self, span_ms: int) -> int:
        """Return how long a clock must count until any other clock has counted `span_ms`."""
        return -(-span_ms * (PPM + self.drift_ppm) // (PPM - self.drift_ppm)) + CLOCK_TICK_MS

    def max_true_ms(self, span_ms: int) -> int:
        """Return the true time, rounded up, in which the slowest clock counts `span_ms`."""
        return -(-span_ms * PPM // (PPM - self.drift_ppm))

    def min_true_ms(self, span_ms: int) -> int:
        """Return the true time, rounded down, in which the fastest clock counts `span_ms`."""
        return (span_ms - CLOCK_TICK_MS) * PPM // (PPM + self.drift_ppm)

    @property
    def lease_usable_ms(self) -> int:
        """How long the write gate may stay open after the writer *sent* a heartbeat that a quorum
        acknowledged. The gate must already be closed at the end of this span."""
        return self.shorten_for_drift(self.lease_ms)

    @property
    def sticky_ms(self) -> int:
        """How long a voter refuses candidates after it heard the writer, on the voter's clock."""
        return self.lengthen_for_drift(self.lease_ms)

    @property
    def witness_lease_ms(self) -> int:
        """How long an extended writer lease lasts on the witness: longer than a path failover."""
        return self.write_deadline_ms + 2 * self.lease_ms

    @property
    def withhold_ms(self) -> int:
        """How long a starting or newly admitted voter withholds its vote, on its own clock.

        Use `vote_delay_ms` if the timings may have changed since the node last ran.
        """
        return self.lengthen_for_drift(self.lease_ms)

    @property
    def io_lease_usable_ms(self) -> int:
        """How long a node may serve I/O after it *sent* a lease request that was granted."""
        return self.shorten_for_drift(self.io_lease_ms)

    @property
    def watchdog_fence_ms(self) -> int | None:
        """How long until a silent node counts as fenced by its watchdog; None without a watchdog.

        The writer counts from the node's last I/O lease request that may have been granted, or from
        the election. Three watchdog periods can pass. A node that freezes between
        its lease check and the feed can feed up to one period late. Up to one period later, the
        process may exit, and the kernel feeds again as it closes the device (`watchdog_release` in
        drivers/watchdog/watchdog_dev.c). The third period ends in the reset.

        This holds at every feature level. `watchdog_wait.py` has the shorter wait of level 8.
        """
        if self.watchdog_ms == 0:
            return None
        return self.on_any_clock(self._silence_before_reset_ms() + self.device_timeout_ms)

    @property
    def watchdog_reset_ms(self) -> int:
        """How long until the watchdog has reset a silent host. Its last writes may land later."""
        return self.on_any_clock(self._silence_before_reset_ms())

    def _silence_before_reset_ms(self) -> int:
        periods_ms = WATCHDOG_TIMEOUTS_TO_RESET * longest_period_ms(self.watchdog_ms)
        return self.io_lease_ms + self.grace_ms + periods_ms

    @property
    def watchdog_feed_ms(self) -> int:
        return min(self.watchdog_ms // 4, WATCHDOG_FEED_MAX_MS)

    @property
    def write_settle_ms(self) -> int:
        """How long a stopped host's writes may still reach a disk, on any clock."""
        return self.on_any_clock(self.device_timeout_ms)


LEVEL_2_DEFAULTS = {
    "heartbeat_ms": 120,
    "lease_ms": 500,
    "election_min_ms": 560,
    "election_max_ms": 760,
    "drift_ppm": 2000,
    "io_lease_ms": 700,
    "grace_ms": 300,
    "suspect_ms": 400,
    "evict_ms": 1000,
    "apply_deadline_ms": 5000,
    "prepare_deadline_ms": 5000,
    "probe_deadline_ms": 2000,
    "hold_deadline_ms": 5000,
    "write_deadline_ms": 10000,
    "device_timeout_ms": 30000,
    "watchdog_ms": 0,
    "retry_min_ms": 50,
    "retry_max_ms": 2000,
    "checkpoint_ms": 1000,
    "hold_target_ms": 100,
}
"""Feature level 2's timings and defaults. Never edit them: the peer handshake depends on them."""

_MINUTE_MS = 60_000
_LIMITS: dict[str, tuple[int, int]] = {
    "heartbeat_ms": (1, _MINUTE_MS),
    "lease_ms": (1, _MINUTE_MS),
    "election_min_ms": (1, 2 * _MINUTE_MS),
    "election_max_ms": (1, 2 * _MINUTE_MS),
    "drift_ppm": (1, 100_000),
    "io_lease_ms": (1, 2 * _MINUTE_MS),
    "watchdog_ms": (0, 10 * _MINUTE_MS),
    "fence_delay_ms": (0, 10 * _MINUTE_MS),
}
_DEFAULT_LIMITS = (1, 60 * _MINUTE_MS)


def allowed_range(field: str) -> tuple[int, int]:
    return _LIMITS.get(field, _DEFAULT_LIMITS)


@dataclass(frozen=True, slots=True)
class TimingRule:
    """One inequality, `left_ms` <= `right_ms`, that safe timings must satisfy.

    Raising one of `fields_to_raise`, or lowering one of `fields_to_lower`, fixes a violation. The
    inequality is monotonic in each of them, so a binary search finds the nearest good value.
    """

    name: str
    left_text: str
    left_ms: Callable[[Timing], int]
    right_text: str
    right_ms: Callable[[Timing], int]
    why: str
    fields_to_raise: tuple[str, ...] = ()
    fields_to_lower: tuple[str, ...] = ()
    needs_watchdog: bool = False

    def is_satisfied(self, timing: Timing) -> bool:
        if self.needs_watchdog and timing.watchdog_ms == 0:
            return True
        return self.left_ms(timing) <= self.right_ms(timing)

    def describe(self, timing: Timing) -> str:
        return (
            f"{self.left_text} = {self.left_ms(timing)} <= "
            f"{self.right_text} = {self.right_ms(timing)}"
        )


def _round_deadline_rule(field: str, what: str) -> TimingRule:
    """Return the rule that the deadline in `field` must outlast the eviction of a silent node."""
    return TimingRule(
        f"{field.removesuffix('_ms')} outlasts eviction",
        "evict_ms on any clock",
        lambda t: t.on_any_clock(t.evict_ms),
        field,
        lambda t: int(getattr(t, field)),
        f"{what} waits for every node that runs the array. If it timed out before a silent node "
        "is evicted, every retry would time out too.",
        fields_to_raise=(field,),
        fields_to_lower=("evict_ms",),
    )


RULES: tuple[TimingRule, ...] = (
    TimingRule(
        "single writer",
        "longest true time of lease_usable_ms",
        lambda t: t.max_true_ms(t.lease_usable_ms),
        "shortest true time of the vote delay",
        lambda t: t.min_true_ms(t.sticky_ms),
        "The writer stops writing lease_usable_ms after it sent a heartbeat. Each voter that "
        "acknowledged the heartbeat votes for no other node for the vote delay after receiving it. "
        "Both allow for drift, so the old writer stops before a new one can be elected.",
        fields_to_lower=("drift_ppm",),
    ),
    TimingRule(
        "election after lease expiry",
        "the vote delay on any clock",
        lambda t: t.on_any_clock(t.sticky_ms),
        "election_min_ms",
        lambda t: t.election_min_ms,
        "A candidate votes for itself, so it must wait out that delay too. By then, voters that "
        "received the same last heartbeat are free to vote.",
        fields_to_raise=("election_min_ms",),
        fields_to_lower=("lease_ms", "drift_ppm"),
    ),
    TimingRule(
        "vote after restart",
        "the vote delay on any clock",
        lambda t: t.on_any_clock(t.withhold_ms),
        "election_min_ms",
        lambda t: t.election_min_ms,
        "A restarted voter may have acknowledged a lease before it stopped, so it does not vote "
        "for that delay. When all nodes start together, that wait is over before the first "
        "election.",
        fields_to_raise=("election_min_ms",),
        fields_to_lower=("lease_ms", "drift_ppm"),
    ),
    TimingRule(
        "lease survives two lost heartbeats",
        "3 x heartbeat_ms",
        lambda t: 3 * t.heartbeat_ms,
        "lease_usable_ms",
        lambda t: t.lease_usable_ms,
        "Each heartbeat renews the writer's lease; losing two in a row must not end it.",
        fields_to_raise=("lease_ms",),
        fields_to_lower=("heartbeat_ms",),
    ),
    TimingRule(
        "split votes resolve",
        f"the greater of {ELECTION_SPREAD_MIN_MS} and heartbeat_ms",
        lambda t: max(ELECTION_SPREAD_MIN_MS, t.heartbeat_ms),
        "election_max_ms - election_min_ms",
        lambda t: t.election_max_ms - t.election_min_ms,
        "Election timeouts are drawn from this range. The first candidate should finish before "
        "the second starts, and their timers can differ by one heartbeat.",
        fields_to_raise=("election_max_ms",),
        fields_to_lower=("election_min_ms",),
    ),
    TimingRule(
        "suspicion tolerates a lost heartbeat",
        "2 x heartbeat_ms",
        lambda t: 2 * t.heartbeat_ms,
        "suspect_ms",
        lambda t: t.suspect_ms,
        "Suspecting a node moves all reads to one member; a single lost heartbeat must not cause "
        "that.",
        fields_to_raise=("suspect_ms",),
        fields_to_lower=("heartbeat_ms",),
    ),
    TimingRule(
        "suspicion before I/O lease expiry",
        "suspect_ms on any clock",
        lambda t: t.on_any_clock(t.suspect_ms),
        "io_lease_usable_ms",
        lambda t: t.io_lease_usable_ms,
        "Reads move to one member before a silent node suspends its I/O, so they are consistent "
        "by the time any node waits for it.",
        fields_to_raise=("io_lease_ms",),
        fields_to_lower=("suspect_ms",),
    ),
    TimingRule(
        "I/O lease survives two lost heartbeats",
        "3 x heartbeat_ms",
        lambda t: 3 * t.heartbeat_ms,
        "io_lease_usable_ms",
        lambda t: t.io_lease_usable_ms,
        "Heartbeats renew the I/O lease; losing two in a row must not block applications.",
        fields_to_raise=("io_lease_ms",),
        fields_to_lower=("heartbeat_ms",),
    ),
    TimingRule(
        "eviction after I/O lease expiry",
        "io_lease_ms on any clock",
        lambda t: t.on_any_clock(t.io_lease_ms),
        "evict_ms",
        lambda t: t.evict_ms,
        "A node that is cut off suspends its own I/O before the others evict it. Steps that need "
        "the node stopped still wait for fencing.",
        fields_to_raise=("evict_ms",),
        fields_to_lower=("io_lease_ms",),
    ),
    TimingRule(
        "grace covers draining writes",
        "hold_target_ms",
        lambda t: t.hold_target_ms,
        "grace_ms",
        lambda t: t.grace_ms,
        "A node drains its in-flight writes during grace_ms, which must allow as long as a "
        "resync window may delay a write.",
        fields_to_raise=("grace_ms",),
        fields_to_lower=("hold_target_ms",),
    ),
    TimingRule(
        "watchdog outlasts an election",
        "2 x (2 x election_max_ms - election_min_ms) on any clock",
        lambda t: t.on_any_clock(2 * (2 * t.election_max_ms - t.election_min_ms)),
        "lease_usable_ms + grace_ms + watchdog_ms - watchdog_feed_ms",
        lambda t: t.lease_usable_ms + t.grace_ms + t.watchdog_ms - t.watchdog_feed_ms,
        "While there is no writer no I/O lease is renewed, and the old writer's ends with its "
        "lease; one failed election and a second good one must pass before the watchdog of a "
        "healthy node fires. A voter of lower priority stands "
        "one spread later than election_max_ms.",
        fields_to_raise=("watchdog_ms",),
        fields_to_lower=("election_max_ms",),
        needs_watchdog=True,
    ),
    TimingRule(
        "I/O lease covers the writer lease",
        "lease_ms",
        lambda t: t.lease_ms,
        "io_lease_ms",
        lambda t: t.io_lease_ms,
        "The writer's lease is also its I/O lease. After a transfer, the new writer assumes "
        "io_lease_ms for the old one, as for any node.",
        fields_to_raise=("io_lease_ms",),
        fields_to_lower=("lease_ms",),
        needs_watchdog=True,
    ),
    TimingRule(
        "watchdog in whole seconds",
        f"watchdog_ms modulo {WATCHDOG_RESOLUTION_MS}",
        lambda t: t.watchdog_ms % WATCHDOG_RESOLUTION_MS,
        "0",
        lambda t: 0,
        "Linux sets watchdogs in whole seconds; a rounded value would break the fencing time.",
        fields_to_raise=("watchdog_ms",),
        fields_to_lower=("watchdog_ms",),
        needs_watchdog=True,
    ),
    _round_deadline_rule("apply_deadline_ms", "Apply"),
    _round_deadline_rule("prepare_deadline_ms", "Prepare"),
    _round_deadline_rule("probe_deadline_ms", "A probe of a failed member"),
    _round_deadline_rule("hold_deadline_ms", "A request to suspend writes"),
    TimingRule(
        "probe within apply deadline",
        "probe_deadline_ms",
        lambda t: t.probe_deadline_ms,
        "apply_deadline_ms",
        lambda t: t.apply_deadline_ms,
        "Writes are blocked while a failed member is probed; probing must not take longer than "
        "applying the result.",
        fields_to_raise=("apply_deadline_ms",),
        fields_to_lower=("probe_deadline_ms",),
    ),
    TimingRule(
        "write deadline before device timeout",
        "write_deadline_ms on any clock",
        lambda t: t.on_any_clock(t.write_deadline_ms),
        "device_timeout_ms",
        lambda t: t.device_timeout_ms,
        "The cluster must fail a slow member before the kernel gives up on the write.",
        fields_to_raise=("device_timeout_ms",),
        fields_to_lower=("write_deadline_ms",),
    ),
    TimingRule(
        "hold target below its deadline",
        "2 x hold_target_ms",
        lambda t: 2 * t.hold_target_ms,
        "hold_deadline_ms",
        lambda t: t.hold_deadline_ms,
        "Resync windows are sized for the target; the deadline is for nodes that do not answer.",
        fields_to_raise=("hold_deadline_ms",),
        fields_to_lower=("hold_target_ms",),
    ),
    TimingRule(
        "backoff grows",
        "retry_min_ms",
        lambda t: t.retry_min_ms,
        "retry_max_ms",
        lambda t: t.retry_max_ms,
        "Every retry delay lies between these two values.",
        fields_to_raise=("retry_max_ms",),
        fields_to_lower=("retry_min_ms",),
    ),
)


def violations(timing: Timing) -> list[str]:
    """Return a message with a suggested fix for each broken rule; [] if the timings are safe."""
    found = _out_of_limits(timing)
    if found:  # the inequalities are meaningless for out-of-range values
        return found
    return [
        f"{rule.name}: {rule.describe(timing)} does not hold; {_fix_text(rule, timing)}. {rule.why}"
        for rule in RULES
        if not rule.is_satisfied(timing)
    ]


def _watchdog_fence_text(timing: Timing, spared_ms: int) -> str:
    fence_ms = timing.watchdog_fence_ms
    if fence_ms is None:
        return (
            "watchdog_fence_ms: none, there is no watchdog; a silent node needs another fencing "
            "method."
        )
    period_ms = longest_period_ms(timing.watchdog_ms)
    rest = (
        "device_timeout_ms, plus drift of both clocks, since the node's last request. "
        f"{period_ms} is watchdog_ms on a clock that a time daemon slows."
    )
    if not spared_ms:
        return (
            f"watchdog_fence_ms = {fence_ms}: io_lease_ms + grace_ms + "
            f"{WATCHDOG_TIMEOUTS_TO_RESET} x {period_ms} "
            f"(a late keepalive, the kernel's keepalive at process exit, the reset) + {rest}"
        )
    return (
        f"watchdog_fence_ms = {fence_ms - spared_ms}: io_lease_ms + grace_ms + "
        f"{period_ms - spared_ms} (the last keepalive) + 2 x {period_ms} (the kernel's "
        f"keepalive at process exit, the reset) + {rest} For a lost writer, the election takes the "
        f"place of io_lease_ms. Until the cluster has feature level 8, the time is {fence_ms}."
    )


def safety_proof_text(timing: Timing, spared_ms: int = 0) -> list[str]:
    """`spared_ms` is the part of `watchdog_fence_ms` that the feature level makes needless."""
    low, high = allowed_range("drift_ppm")
    if not low <= timing.drift_ppm <= high:
        return _out_of_limits(timing)
    lines = [
        f"Clocks are assumed to drift by at most {timing.drift_ppm} ppm. Leases are shortened and "
        "waits lengthened by that much. All times are in ms.",
        "These values are derived from the settings, and cannot be set:",
        f"lease_usable_ms = {timing.lease_usable_ms}: lease_ms minus drift.",
        f"vote delay = {timing.sticky_ms}: lease_ms plus drift, rounded up, plus "
        f"{CLOCK_TICK_MS} for a clock read in whole ms.",
        f"io_lease_usable_ms = {timing.io_lease_usable_ms}: io_lease_ms minus drift.",
        _watchdog_fence_text(timing, spared_ms),
        f"settling time = {timing.write_settle_ms}: device_timeout_ms plus drift; the time for "
        "which a stopped host's writes can still reach the disks.",
        "The settings, and the rules that they must obey:",
        f"suspect_ms = {timing.suspect_ms}: keep it below the failure detection time of the file "
        "system or cluster stack on top, which may then replay the node's journal.",
        f"fence_delay_ms = {timing.fence_delay_ms}: no fence agent runs before a node has been "
        "silent for this long.",
    ]
    lines += [f"VIOLATED {text}" for text in _out_of_limits(timing)]
    for rule in RULES:
        if rule.needs_watchdog and timing.watchdog_ms == 0:
            continue
        verdict = "holds" if rule.is_satisfied(timing) else f"VIOLATED, {_fix_text(rule, timing)}"
        lines.append(f"{rule.name}: {rule.describe(timing)}: {verdict}. {rule.why}")
    return lines


def digest(timing: Timing) -> str:
    """Return a hash of feature level 2's timings, which peers compare when they connect."""
    text = "".join(f"{name}={getattr(timing, name)}\n" for name in LEVEL_2_DEFAULTS)
    return hashlib.sha256(f"mdcluster timing 1\n{text}".encode()).hexdigest()


def vote_delay_ms(timing: Timing, lease_before_ms: int) -> int:
    """Return how long a starting voter withholds its vote, given the lease before its restart.

    The voter may have acknowledged a lease under the *old* timings. Suppose that `lease_ms` drops
    from 5000 to 500 and two of three nodes restart. With the new `withhold_ms`, they would elect a
    writer while the third node's write gate is still open under the old lease.
    """
    return timing.lengthen_for_drift(max(timing.lease_ms, lease_before_ms))


def suggest_fixes(rule: TimingRule, timing: Timing) -> list[tuple[str, int]]:
    """Return (field, nearest value) pairs, each of which alone would fix the broken rule."""
    changes = [
        (name, _nearest_valid_value(rule, timing, name, allowed_range(name)[1]))
        for name in rule.fields_to_raise
    ]
    changes += [
        (name, _nearest_valid_value(rule, timing, name, allowed_range(name)[0]))
        for name in rule.fields_to_lower
    ]
    return [(name, value) for name, value in changes if value is not None]


def _nearest_valid_value(rule: TimingRule, timing: Timing, name: str, limit: int) -> int | None:
    """Return the nearest value of field `name`, towards `limit`, that meets the rule, or None."""
    bad, good = int(getattr(timing, name)), limit
    if rule.name == "watchdog in whole seconds":
        step_ms = bad // WATCHDOG_RESOLUTION_MS * WATCHDOG_RESOLUTION_MS
        return step_ms if limit < bad else min(step_ms + WATCHDOG_RESOLUTION_MS, limit)
    if not rule.is_satisfied(replace(timing, **{name: good})):
        return None
    while abs(good - bad) > 1:
        middle = (good + bad) // 2
        if rule.is_satisfied(replace(timing, **{name: middle})):
            good = middle
        else:
            bad = middle
    return good


def _fix_text(rule: TimingRule, timing: Timing) -> str:
    changes = []
    for name, value in suggest_fixes(rule, timing):
        now = getattr(timing, name)
        verb, bound = ("raise", "at least") if value > now else ("lower", "at most")
        changes.append(f"{verb} {name} from {now} to {bound} {value}")
    return ", or ".join(changes) or "no single setting fixes this; start from the defaults"


def _out_of_limits(timing: Timing) -> list[str]:
    found = []
    for field in fields(timing):
        value, (low, high) = getattr(timing, field.name), allowed_range(field.name)
        if not low <= value <= high:
            found.append(f"{field.name} = {value}: expected {low} to {high}")
    return found
