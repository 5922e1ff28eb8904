"""The moves of the walk: commands, weighted by how much sense they make in the current state.

Each function yields the moves for some verbs. Every verb that changes something must have a move,
be issued by `disasters.py`, or have a reason in `EXCLUDED`. No move may request a loss of data,
because the model tolerates none.
"""

from typing import NamedTuple

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import MemberStep, Scope, Verb
from tests.cluster.support.images import SECTOR_BYTES
from tests.walk.arrays import SIZES_BYTES

EXCLUDED = {
    **dict.fromkeys((Verb.GUEST_STOP, Verb.GUEST_START), "the pool walk has the guests for it"),
    Verb.FENCE_ACK: "a dead embedded node is fenced by its lock; confirming a live one is unsafe",
    Verb.FENCE_DRILL: "nothing here can fence a process that lives; the walk freezes nodes instead",
}
BASE_WEIGHT = 0.05
"""The base weight of every move, so that the walk also tries commands that should be refused."""
HANDOVERS = (Verb.CREATE, Verb.RELEASE, Verb.ADOPT)
"""While one of these verbs is in progress, the cluster may not know the array."""
DESTRUCTIVE = (*HANDOVERS, Verb.ERASE)
"""These verbs destroy data if their arguments are stale, so no other change may run beside them."""


class Move(NamedTuple):
    weight: float
    node: str
    verb: Verb
    args: dict


class ArrayView:
    """An array's latest reported state, with helpers that choose the arguments of a move."""

    def __init__(self, nodes, array, detail, rng):
        self.nodes, self.array, self.detail, self.rng = nodes, array, detail, rng
        self.node = rng.choice(nodes.listening)
        self.in_sync = self.members(MemberStateName.IN_SYNC)
        self.faulty = [m for m in self.members(MemberStateName.FAULTY) if not m.snapshot]
        self.spares = self.members(MemberStateName.SPARE)
        self.active = self.in_sync + self.members(MemberStateName.RECOVERING)
        self.fully_redundant = len(self.in_sync) == detail.raid_disks
        self.free = [str(image) for image in array.free_images(detail)]

    def members(self, state):
        return [member for member in self.detail.members if member.state is state]

    def path(self, member):
        return str(self.array.image_of(member.uuid) or member.uuid)

    def one_of(self, members):
        return self.path(self.rng.choice(members or self.detail.members))

    def awake_of(self, names):
        return self.rng.choice([name for name in names if name in self.nodes.awake] or [self.node])

    def chance(self, probability):
        return self.rng.random() < probability

    def move(self, weight, verb, on=None, **args):
        return Move(weight + BASE_WEIGHT, on or self.node, verb, {"array": self.array.name, **args})


def members(view):
    redundant = len(view.in_sync) > 1
    yield view.move(2 * redundant, Verb.FAIL, device=view.one_of(view.active))
    yield view.move(4 * bool(view.faulty), Verb.READD, device=view.one_of(view.faulty))
    unused = view.faulty + view.spares
    yield view.move(1.5 * bool(unused), Verb.REMOVE, device=view.one_of(unused))
    yield view.move(4 * bool(view.spares), Verb.REPLACE, device=view.one_of(view.in_sync))
    old = view.one_of(view.in_sync)
    steps = [(Verb.FAIL, old), (Verb.REMOVE, old), (Verb.READD, old)]
    if view.free:
        new = view.rng.choice(view.free)
        for verb in (Verb.ADD, Verb.ATTACH):
            yield view.move(0.4 + (not view.fully_redundant), verb, device=new, force=True)
        yield Move(0.3, view.node, Verb.ERASE, {"device": new})
        if view.chance(0.5):
            steps = [(Verb.ADD, new), (Verb.REPLACE, old, new)]
    steps = tuple(MemberStep(*step) for step in steps)
    yield view.move(redundant, Verb.MANAGE, steps=steps, force=steps[0].verb is Verb.ADD)


def modes(view):
    detail = view.detail
    for action in ("check", "repair", "idle"):
        yield view.move(0.3, Verb.ACTION, action=action)
    trust, listed_only = view.one_of(view.in_sync), view.chance(0.3)
    yield view.move(0.2, Verb.ACTION, action="repair", trust=trust, listed_only=listed_only)
    yield view.move(0.6, Verb.PAUSE)
    yield view.move(5 * bool(detail.paused_s), Verb.RESUME)
    yield view.move(0.5, Verb.READONLY)
    yield view.move(5 * detail.readonly, Verb.READWRITE)


def growth(view):
    choice, bitmap = view.rng.choice, view.detail.bitmap
    yield view.move(0.7, Verb.GROW, size_sectors=choice(SIZES_BYTES) // SECTOR_BYTES)
    yield view.move(0.7 * (view.array.level == 1), Verb.GROW, raid_disks=choice((2, 3)))
    yield view.move(0.5 if bitmap else 4, Verb.GROW, bitmap="none" if bitmap else "internal")
    yield view.move(0.7, Verb.GROW, bitmap_chunk_sectors=choice((8, 128, 512, 4096, 131072)))


def placement(view):
    detail, here = view.detail, view.node in view.detail.running
    listed = tuple(view.path(member) for member in view.active if view.chance(0.7))
    start = {
        "devices": listed if view.chance(0.3) else (),
        "run": view.chance(0.5),
        # If the newest member is away, --force would ask to use a stale member and lose data.
        "force": view.chance(0.1) and not view.array.unavailable_image,
        "readonly": view.chance(0.05),
    }
    shared, idle = not detail.exclusive, not detail.running
    missing = len(detail.running) < len(view.nodes.awake_voters)
    yield view.move(0.7, Verb.STOP)
    yield view.move(1.5 * (shared and here), Verb.STOP, scope=Scope.NODE)
    yield view.move(shared * (3 * missing + 6 * idle), Verb.ASSEMBLE, **start)
    yield view.move(2 * (not here), Verb.ASSEMBLE, scope=Scope.NODE, **start)
    yield view.move(shared, Verb.EXCLUSIVE)
    yield view.move(1.5 * detail.exclusive, Verb.SHARED)
    activation = {"migrate": view.chance(0.4), "run": view.chance(0.5)}
    yield view.move(detail.exclusive * (3 + 6 * idle), Verb.ACTIVATE, **activation)
    owner = view.awake_of(detail.running)
    yield view.move(2 * (detail.exclusive and not idle), Verb.DEACTIVATE, on=owner)


def snapshots(view):
    possible = view.fully_redundant and view.array.level == 1 and bool(view.detail.bitmap)
    name = f"{view.array.name}-snap{len(view.array.splits)}"
    device = view.one_of(view.in_sync)
    yield view.move(6 * possible, Verb.SPLIT, name=name, device=device, force=True)
    if snapshot := view.detail.snapshot:
        name, reader = snapshot.name, view.awake_of(snapshot.readers)
        yield view.move(1.5, Verb.ASSEMBLE, array=name)
        yield view.move(4 * bool(snapshot.readers), Verb.STOP, on=reader, array=name)
        yield view.move(3, Verb.REJOIN, array=name, force=view.chance(0.5))
        yield view.move(0.3, Verb.FORGET, array=name)


def handovers(view):
    if view.array.unavailable_image:
        return
    yield view.move(0.6, Verb.RELEASE, force=view.chance(0.5))
    if view.fully_redundant and not view.detail.running:
        paths = [view.path(member) for member in sorted(view.in_sync, key=lambda m: m.role)]
        size_bytes = view.detail.size_sectors * SECTOR_BYTES
        yield Move(2, view.node, Verb.CREATE, view.array.create_args(paths, size_bytes))


def cluster(view):
    nodes, voters = view.nodes, view.nodes.topology.voters
    yield Move(0.7, view.node, Verb.TRANSFER, {"node": view.rng.choice(list(nodes.daemons))})
    yield Move(0.2, view.node, Verb.RELOAD, {})
    speed = {"speed_max_kib": view.rng.choice((None, 0, 20_000))}
    yield Move(0.3, view.node, Verb.SYNC_SPEED, speed)
    limits = {"total_speed_kib": (None, 0, 20_000), "syncs_max": (None, 0, 1, 1)}
    budget = {name: view.rng.choice(values) for name, values in limits.items()}
    yield Move(0.5, view.node, Verb.SYNC_BUDGET, budget)
    if nodes.reinstalled:
        yield Move(10, view.node, Verb.ADMIT, {"node": nodes.reinstalled})
    dead = [name for name in voters if name not in nodes.started]
    if dead and len(voters) == 2 and not nodes.topology.witness:
        yield Move(60, view.node, Verb.CONTINUE_WITHOUT, {"node": dead[0]})


def moves(view):
    groups = (members, modes, growth, placement, snapshots, handovers, cluster)
    return [move for group in groups for move in group(view)]


def restore_move(array, node):
    """Return the move that recreates or re-adopts an array that the cluster no longer knows."""
    if array.last_handover.verb is Verb.CREATE:
        return Move(1, node, Verb.CREATE, array.last_handover.args)
    devices = tuple(map(str, array.released_images()))
    return Move(1, node, Verb.ADOPT, {"devices": devices})
