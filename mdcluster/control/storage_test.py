"""The steps that `mdcadm --test-storage` asks of each node, and their results."""

import json
from enum import StrEnum
from typing import Final

from mdcluster.control.json_records import from_json, to_json
from mdcluster.control.named_tuples import NamedTuple
from mdcluster.errors import MdclusterError

AREA_MIB: Final = 16
"""The test writes only to this much of a LUN's start, and only if that part is all zeroes."""
LUNS_MAX: Final = 16
PAUSE_MIN_MS: Final = 1000


class StorageTestError(MdclusterError):
    """A step of the storage test was refused, or has failed."""


class StorageTestOp(StrEnum):
    """The daemon answers the first six itself. The others name methods of its `Worker`."""

    BEGIN = "begin"
    HOLD = "hold"  # stays open, so that the daemon notices the death of the command
    IS_HELD = "is_held"
    END = "end"  # ends one node's worker
    UNLINK = "unlink"  # removes a node's names for the members of the scratch array
    FINISH = "finish"  # ends all workers, and cleans up
    INSPECT = "inspect"
    CHECK_UNUSED = "check_unused"
    MARK = "mark"
    FIND = "find"
    CHECK_PATHS = "check_paths"
    WRITE = "write"
    STALE_SLOTS = "stale_slots"
    FLUSH = "flush"
    MEASURE = "measure"
    REGISTER = "register"
    RESERVE = "reserve"
    PREEMPT = "preempt"
    WRITE_ON_PATHS = "write_on_paths"
    CLEAR = "clear"
    HAND_OVER = "hand_over"
    CREATE_ARRAY = "create_array"
    START_LOAD = "start_load"
    POLL_LOAD = "poll_load"
    COUNT_LOST = "count_lost"
    CLEAN_UP = "clean_up"


class TargetLun(NamedTuple):
    """A LUN, as seen by the origin, which is the node on which the command runs."""

    path: str = ""
    size_bytes: int = 0
    wwid: str = ""  # empty unless the device is a whole SCSI or NVMe disk


class StorageTestStep(NamedTuple):
    run: str  # the UUID of the test, and of its scratch array
    op: StorageTestOp
    lun: int = 0  # the LUN's position on the command line
    slot: int = 0  # a node's position among the voters
    total: int = 0  # the number of slots; for `COUNT_LOST`, of blocks
    version: int = 0
    duration_s: int = 0
    target: TargetLun = TargetLun()

    def encode(self) -> str:
        return json.dumps(to_json(self, omit_defaults=True))


def decode_step(text: str) -> StorageTestStep:
    try:
        return from_json(StorageTestStep, json.loads(text), "step")
    except ValueError, RecursionError:
        raise StorageTestError("step: expected JSON") from None


class HostInfo(NamedTuple):
    kernel: str
    version: str
    fences_by_reservations: bool


class Provisioning(StrEnum):
    UNKNOWN = ""  # A node before 0.8 does not tell.
    THICK = "thick"
    THIN = "thin"
    THIN_WITH_MAP = "thin-with-map"
    WRONG_MAP = "wrong-map"


class LunInfo(NamedTuple):
    path: str
    vendor: str
    model: str
    firmware: str
    write_cache: str
    fua: bool
    reservable: bool
    provisioning: Provisioning = Provisioning.UNKNOWN


class PathState(StrEnum):
    WRITTEN = "written"
    CONFLICT = "conflict"  # A reservation has refused the write.
    FAILED = "failed"
    UNTESTED = "untested"  # a standby path, or a live NVMe controller, which only Linux can choose


class PathResult(NamedTuple):
    name: str
    state: PathState
    detail: str = ""


class PathResults(NamedTuple):
    paths: tuple[PathResult, ...]


class Latency(NamedTuple):
    read_median_us: int
    write_median_us: int
    max_us: int


class Pause(NamedTuple):
    start_ms: int  # since the writes began
    length_ms: int


class LoadStatus(NamedTuple):
    writes: int = 0
    kept_blocks: int = 0  # blocks that were written only once
    lost_writes: int = 0
    io_errors: int = 0
    waiting_ms: int = 0  # since the last write was acknowledged
    pauses: tuple[Pause, ...] = ()
    done: bool = False


def scratch_array_name(run: str) -> str:
    return f"storage-test-{run[:8]}"
