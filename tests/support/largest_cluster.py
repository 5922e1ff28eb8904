"""The largest cluster entry that the limits allow, with texts that compress badly."""

import random
from dataclasses import replace

from mdcluster.core.model import failover as model
from mdcluster.core.model.cluster import ClusterState, Entry, FailedFence, Tombstone, Voter
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.model.hazards import FenceHazard, VoterHazards
from mdcluster.core.model.ids import ARRAYS_MAX, CLUSTER_KEY
from mdcluster.core.model.places import TRIED_MAX, GuestPlace, Move
from mdcluster.core.rules.failover.guests import DETAILED_NOTES_MAX
from mdcluster.core.rules.failover.remembered import with_failed_start
from mdcluster.failover.model.guests import NAME_BYTES_MAX
from tests.support.largest_array import INCARNATIONS, RECENT, VERSION, uuid

NAME = "n" * 63


def _group(rng, names, is_changing):
    def text(size_bytes):
        return rng.randbytes(size_bytes // 2).hex()

    count = model.FAILOVER_ARRAYS_MAX

    def services():
        name_bytes = model.GUEST_ORDER_BYTES_MAX // model.GUESTS_MAX
        guests = tuple(text(name_bytes) for _ in range(model.GUESTS_MAX))
        points = (text(model.CONFIG_BYTES_MAX // count) for _ in range(count))
        volumes = tuple(model.Volume(uuid(rng.getrandbits(128)), x) for x in points)
        return model.Services(volumes, guests=guests)

    troubles = [state for state in model.GuestState if state is not model.GuestState.RUNNING]

    def note(index):
        detail = text(model.DETAIL_BYTES_MAX) if index < DETAILED_NOTES_MAX else ""
        substate = rng.choice([*model.GuestSubstate])
        return model.GuestNote(index, rng.choice(troubles), substate, 3, detail)

    def place():
        home, target, *tried = rng.sample(names, 2 + TRIED_MAX)
        node, memory_mib = rng.choice(INCARNATIONS).node, rng.getrandbits(22)
        return GuestPlace(
            uuid(rng.getrandbits(128)),
            node,
            is_moving=True,
            memory_mib=memory_mib,
            home=home,
            target=target,
            tried=tuple(tried),
        )

    ownership = model.Ownership(INCARNATIONS[0], (1 << 31,) * count, model.Stage.RELEASING, 999)
    group = model.Failover(
        model.FailoverConfig(services()),
        ownership=ownership,
        cause=model.Cause.SERVICE_FAILED,
        former_owner=NAME,
        target=NAME,
        failures=tuple(
            model.Failure(NAME, text(model.DETAIL_BYTES_MAX)) for _ in range(model.FAILURES_MAX)
        ),
        problem=text(model.DETAIL_BYTES_MAX),
        has_fault=True,
        earlier_failures=99,
        origin=NAME,
        failed_move=text(model.DETAIL_BYTES_MAX),
        restarts=999,
        readonly=tuple(range(count)),
        former_services=services() if is_changing else None,
        failed_change="" if is_changing else text(model.DETAIL_BYTES_MAX),
        guests=tuple(map(note, range(model.GUESTS_MAX))),
        definitions=text(64),
        migration=model.Migration(INCARNATIONS[1], model.Phase.PREPARING, ownership),
        turn=1 << 31,
        moves_cold=True,
        pool=tuple(text(NAME_BYTES_MAX) for _ in range(model.GUESTS_MAX)),
        places=tuple(place() for _ in range(model.GUESTS_MAX)),
        holdings=tuple(model.Holding(replace(ownership, owner=x)) for x in INCARNATIONS[1:]),
        move=Move(INCARNATIONS[0].node, INCARNATIONS[1].node),
        next_owner=NAME,
    )
    for _ in INCARNATIONS:
        group = with_failed_start(group, text(len(NAME) + 1)[1:], text(model.DETAIL_BYTES_MAX))
    starts = (replace(x, guest_bits=rng.getrandbits(model.GUESTS_MAX)) for x in group.failed_starts)
    return replace(group, failed_starts=tuple(starts))


def cluster_entry():
    rng = random.Random(1)
    names = [rng.randbytes(len(NAME)).hex()[: len(NAME)] for _ in INCARNATIONS]
    groups = (_group(rng, names, n < model.CHANGES_MAX) for n in range(model.FAILOVERS_MAX))
    state = ClusterState(
        uuid(0),
        NAME,
        tuple(Voter(NAME, incarnation.node) for incarnation in INCARNATIONS),
        tuple(Tombstone(uuid(n), VERSION, 1 << 31) for n in range(2 * ARRAYS_MAX)),
        level=MAX_FEATURE_LEVEL,
        failovers=tuple(groups),
        drained=(NAME,) * len(INCARNATIONS),
        failed_fences=tuple(
            FailedFence(NAME, provider, rng.randbytes(model.DETAIL_BYTES_MAX // 2).hex())
            for _ in INCARNATIONS
            for provider in ("agent", "reservation")
        ),
        hazards=tuple(VoterHazards(one.node, tuple(FenceHazard)) for one in INCARNATIONS),
    )
    return Entry(CLUSTER_KEY, VERSION, state, RECENT)
