"""The largest array state that the limits allow."""

from uuid import UUID

from mdcluster.control.verbs import PROPOSAL_MAX_BYTES
from mdcluster.core.model.array import ArrayState, BitmapSlot, Member, MemberState, Mismatch
from mdcluster.core.model.ids import (
    MEMBERS_MAX,
    NODES_MAX,
    RECENT_PROPOSALS_MAX,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.syncs import LastingTrust, Scrub, ScrubPhase
from mdcluster.core.rules.statecheck import DEVICE_NUMBERS_MAX
from mdcluster.core.rules.sync.bad_sectors import SUSPECT_RANGES_MAX, UNREADABLE_RANGES_MAX
from mdcluster.core.rules.sync.mismatches import MEMBER_NUMBERS_MAX, MISMATCHES_MAX

VERSION = CommitVersion(1 << 31, 1 << 31)
SECTORS = 1 << 40
RECENT = tuple(f"{number:0{PROPOSAL_MAX_BYTES}}" for number in range(RECENT_PROPOSALS_MAX))
SLOTS = 64


def uuid(number: int) -> str:
    return str(UUID(int=number))


INCARNATIONS = tuple(Incarnation(NodeId(uuid(n)), uuid(n)) for n in range(NODES_MAX))


def members(state: MemberState) -> tuple[Member, ...]:
    return tuple(
        Member(
            DeviceId(uuid(n)), n, n, state, SECTORS, SECTORS, SECTORS, version_at_failure=VERSION
        )
        for n in range(MEMBERS_MAX)
    )


def spans(count):
    return tuple((SECTORS + 16 * n, SECTORS + 16 * n + 8) for n in range(count))


def array(number: int) -> ArrayState:
    return ArrayState(
        uuid=ArrayId(uuid(number)),
        name="n" * 32,
        level=10,
        layout=0x102,
        chunk_sectors=1024,
        raid_disks=MEMBERS_MAX,
        size_sectors=SECTORS,
        bitmap_chunk_sectors=SECTORS,
        members=members(MemberState.RECOVERING),
        resync_sectors=SECTORS,
        sync=None,
        last_sync_serial=1 << 31,
        slots=tuple(
            BitmapSlot(n, INCARNATIONS[n % NODES_MAX], True, 1 << 31) for n in range(SLOTS)
        ),
        running=INCARNATIONS,
        active=True,
        created_s=1 << 31,
        updated_s=1 << 31,
        next_dev_number=SLOTS,
        removed=members(MemberState.FAULTY),
        set_name="n" * 32,
        suspect_ranges=spans(SUSPECT_RANGES_MAX),
        unreadable=spans(UNREADABLE_RANGES_MAX),
        scrub=Scrub(
            True,
            SECTORS,
            1 << 31,
            MEMBERS_MAX,
            1000,
            True,
            1 << 31,
            ScrubPhase.OVERRULED,
            True,
            SECTORS,
        ),
        lasting_trust=LastingTrust(1000, SECTORS, True),
        mismatches=tuple(
            Mismatch(*span, ((DEVICE_NUMBERS_MAX - 1,),) * (MEMBER_NUMBERS_MAX // MISMATCHES_MAX))
            for span in spans(MISMATCHES_MAX)
        ),
    )
