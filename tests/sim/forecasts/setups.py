"""The random set-up of a seed: its hosts, sites, witness, fencing methods and arrays."""

from dataclasses import dataclass, replace

from mdcluster.core.events import NodeSpec
from mdcluster.core.rules.forecast.facts import Provider
from mdcluster.core.timing import Timing

SITES = ("east", "west", "north")
RESERVATION, AGENT, WATCHDOG, PROCESS = Provider
KERNEL_FENCING = (
    (),
    *2 * [(RESERVATION,), (AGENT,), (WATCHDOG,)],
    (RESERVATION, AGENT),
    (RESERVATION, WATCHDOG),
    (AGENT, WATCHDOG),
)
CHEAP_TIMING = Timing(
    heartbeat_ms=650, election_max_ms=2750, write_deadline_ms=2900, device_timeout_ms=3000
)
"""A run's cost is in its heartbeats. The waits still exceed the tolerance of a forecast's time."""
GEOMETRIES = ((2, None), (2, None), (2, None), (3, None), (4, (4, 2, 1)), (3, (3, 2, 1)))


@dataclass(frozen=True)
class ArraySetup:
    disks: int
    raid10: tuple[int, int, int] | None
    sites: tuple[str, ...]  # by role
    owner: str = ""  # '' for a shared array


@dataclass(frozen=True)
class GroupSetup:
    arrays: tuple[int, ...]
    candidates: tuple[str, ...]
    preferred: tuple[str, ...]
    reboots: bool


@dataclass(frozen=True)
class Setup:
    specs: tuple[NodeSpec, ...]
    witness: str  # its kind, or ''
    last_man_standing: bool
    fencing: tuple[Provider, ...]
    aborts: bool  # a preemption aborts the writes in flight
    timing: Timing
    path_retry_ms: int | None  # None with the embedded driver
    degraded_wait_ms: int
    arrays: tuple[ArraySetup, ...]
    groups: tuple[GroupSetup, ...]

    @property
    def is_embedded(self):
        return self.path_retry_ms is None


def random_setup(rng):
    specs = _random_specs(rng)
    is_embedded = rng.random() < 0.15
    fencing = (PROCESS,) if is_embedded else rng.choice(KERNEL_FENCING)
    timing = Timing() if rng.random() < 0.03 else CHEAP_TIMING
    arrays, groups = _random_arrays(rng, specs)
    has_witness = rng.random() < (0.85 if len(specs) == 2 else 0.25)
    return Setup(
        specs,
        rng.choice(("disk", "etcd")) if has_witness else "",
        has_witness and rng.random() < (0.7 if len(specs) == 3 else 0.1),
        fencing,
        rng.random() < 0.6,
        replace(timing, watchdog_ms=6000) if WATCHDOG in fencing else timing,
        None if is_embedded else rng.choice((5000, 5000, 5000, 1000, 1000, 9000)),
        rng.choice((3000, 3000, 500)),
        arrays,
        groups,
    )


def _random_specs(rng):
    hosts, preferred = rng.choice((2, 3)), rng.choice((None, None, *SITES[:2]))
    sites = rng.choice((("",) * 3, SITES, ("east", "west", "east")))
    return tuple(
        NodeSpec(f"n{at}", False, rng.choice((100, 100, 100, 50)), site, site == preferred)
        for at, site in enumerate(sites[:hosts])
    )


def _random_arrays(rng, specs):
    names, arrays, groups = [spec.name for spec in specs], [], []
    for _ in range(rng.choice((1, 1, 2))):
        kind = rng.choice(("shared", "shared", "exclusive", *6 * ["failover"], "pair"))
        owner, first = "" if kind == "shared" else rng.choice(names), len(arrays)
        arrays += [_random_array(rng, specs, owner) for _ in range(1 + (kind == "pair"))]
        if kind in ("failover", "pair"):
            candidates = sorted({owner, rng.choice(names)}) if rng.random() < 0.2 else []
            preferred = rng.sample(candidates or names, rng.randrange(2))
            numbers, reboots = tuple(range(first, len(arrays))), rng.random() < 0.3
            groups.append(GroupSetup(numbers, tuple(candidates), tuple(preferred), reboots))
    return tuple(arrays), tuple(groups)


def _random_array(rng, specs, owner):
    disks, raid10 = rng.choice(GEOMETRIES)
    sites = [SITES[role % 2] if specs[0].site else "" for role in range(disks)]
    if rng.random() < 0.1:
        sites.sort()  # Some data of a raid10 is then at one site alone.
    return ArraySetup(disks, raid10, tuple(sites), owner)
