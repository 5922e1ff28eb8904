"""Every remote call, with the formats of its argument and its result. `remote.py` carries them.

A peer may run the previous release, so a call's name and formats must stay as they are.
"""

import json
from collections.abc import Sequence
from typing import Final, NamedTuple

from mdcluster.control.checkup import Checkup, Diagnostics
from mdcluster.control.json_formats import (
    FINDING,
    FLAG,
    NOTHING,
    NUMBER,
    TEXT,
    TEXTS,
    JsonFormat,
    optional,
    record,
)
from mdcluster.control.json_records import from_json, to_json
from mdcluster.control.member_io import NodeCounters
from mdcluster.control.monitors import NodeMonitors
from mdcluster.control.storage_test import StorageTestStep, decode_step
from mdcluster.core.model.failover import Services, ServiceStatus
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.forecast.facts import NodeFacts
from mdcluster.failover.model.guests import (
    Draft,
    GuestRequest,
    MoveCheck,
    MoveOutlook,
    PowerRequest,
    PreparedGuests,
    SetOffer,
)
from mdcluster.failover.model.stacks import StorageStack
from mdcluster.members.marks import Mark, MarkRequest
from mdcluster.runtime.remote import ArgumentFormat, RemoteCall


class ShutdownState(NamedTuple):
    has_begun: bool  # The node's host or daemon is going down, and its failovers with it.
    has_services: bool


class PartialRenewal(NamedTuple):
    wait_s: int
    failover: ArrayId | None  # None stands for the arrays without a failover.


class WriteRequest(NamedTuple):
    array: ArrayId
    token: str  # It names the changes, which stay with the caller.
    size_bytes: int


class ChangesPart(NamedTuple):
    token: str
    offset_bytes: int


def _as_json[T](kind: type[T]) -> ArgumentFormat[T]:
    return ArgumentFormat(
        lambda text: from_json(kind, json.loads(text), kind.__name__, strict=False),
        lambda value: json.dumps(to_json(value)),
    )


def _write_services(services: Services) -> str:
    """Return compact JSON, without the fields that are empty as by default."""
    fields = {key: value for key, value in to_json(services).items() if value}
    return json.dumps(fields, ensure_ascii=False, separators=(",", ":"))


def _read_mark_request(text: str) -> MarkRequest:
    array, _, device = text.partition(" ")
    return MarkRequest(ArrayId(array), DeviceId(device))


def _read_mark(raw: object) -> Mark | None:
    """Take an unreadable answer for no mark. An error would mean that nobody can be asked, which
    lets a disk pass without a mark."""
    match raw:
        case [int(block), int(series), int(number)]:
            return Mark(block, series, number)
    return None


_NONE: Final = ArgumentFormat[None](lambda _: None, lambda _: "")
_WORD: Final = ArgumentFormat[str](str, str)
_NUMBER: Final = ArgumentFormat[int](int, str)
_LINES: Final = ArgumentFormat[Sequence[str]](str.splitlines, "\n".join)
_SERVICES: Final = ArgumentFormat[Services](
    lambda text: from_json(Services, json.loads(text), "services", strict=False), _write_services
)

# --- a daemon and its host ---------------------------------------------------------------------

CHECKUP: Final = RemoteCall("checkup", _NONE, record(Checkup))
DIAGNOSTICS: Final = RemoteCall("diagnostics", _WORD, record(Diagnostics))
"""The file of a support bundle with this name."""
MEMBER_IO: Final = RemoteCall("member_io", _NONE, record(NodeCounters))
MONITORS: Final = RemoteCall(
    "monitors",
    ArgumentFormat[bool](lambda text: text == "privileged", lambda on: "privileged" if on else ""),
    record(NodeMonitors),
)
"""The monitors' reports. The argument asks for those of privileged monitors only."""
SYNC_SPEED: Final = RemoteCall(
    "sync_speed",
    ArgumentFormat[int | None](
        lambda text: int(text) if text else None, lambda kib: "" if kib is None else str(kib)
    ),
    NOTHING,
)
"""Override the limit of syncs in KiB/s, or with None, return to the setting."""
FALL_SILENT: Final = RemoteCall("fall_silent", _NUMBER, NOTHING)
"""Drop the core's messages for so many seconds, for a fence drill."""
STORAGE_TEST: Final = RemoteCall(
    "storage_test",
    ArgumentFormat[StorageTestStep](decode_step, StorageTestStep.encode),
    JsonFormat[object](lambda raw: raw, to_json),
)
"""Run a step. Its result depends on the step's `Op`, and is passed on to mdcadm, which reads it."""

# --- members -----------------------------------------------------------------------------------

MARK_MEMBER: Final = RemoteCall(
    "mark_member",
    ArgumentFormat[MarkRequest](_read_mark_request, " ".join),
    JsonFormat[Mark | None](_read_mark, lambda mark: list(mark) if mark else None),
)
MEMBER_ERROR: Final = RemoteCall("member_error", _WORD, FINDING)
"""The latest error that the node has seen on the member with this UUID."""
MAY_ASSEMBLE: Final = RemoteCall("may_assemble", _WORD, FLAG)
"""Whether mdadm on the node could assemble the array with this UUID by itself, after a release."""

# --- the forecast ------------------------------------------------------------------------------

FORECAST_FACTS: Final = RemoteCall("forecast_facts", _NUMBER, optional(record(NodeFacts)))
"""The node's facts. Unless the argument is 0, it repeats its checks for up to so many seconds."""
FORECAST_SOME_FACTS: Final = RemoteCall(
    "forecast_some_facts", _as_json(PartialRenewal), optional(record(NodeFacts))
)
"""The node's facts, after it has repeated the checks of its host and of some of the arrays."""
FORECAST_FACTS_CHANGED: Final = RemoteCall("forecast_facts_changed", _NONE, NOTHING)
FORECAST_DISK: Final = RemoteCall("forecast_disk", _WORD, FLAG)
"""Whether the node can read the disk at this path."""

# --- failovers ---------------------------------------------------------------------------------

FAILOVER_CHECK: Final = RemoteCall("failover_check", _SERVICES, TEXTS)
FAILOVER_ADDRESS_CHECK: Final = RemoteCall("failover_address_check", _SERVICES, TEXTS)
FAILOVER_LAYER_CHECK: Final = RemoteCall("failover_layer_check", _SERVICES, TEXTS)
FAILOVER_PROGRAM_CHECK: Final = RemoteCall("failover_program_check", _NONE, TEXTS)
FAILOVER_NFS_CHECK: Final = RemoteCall("failover_nfs_check", _LINES, TEXTS)
"""The warnings about serving these mount points by NFS."""
FAILOVER_STACK: Final = RemoteCall("failover_stack", _LINES, record(StorageStack))
"""The layers and mounts on the arrays with these names."""
FAILOVER_USERS: Final = RemoteCall("failover_users", _WORD, TEXTS)
"""The users of the arrays of the failover with this key, besides its services."""

# --- the guest area ----------------------------------------------------------------------------

GUEST_AREA_WRITE: Final = RemoteCall("guest_area_write", _as_json(WriteRequest), TEXTS)
"""Have the writer store changes. The result lists the guests for which there is no room."""
GUEST_AREA_CHANGES: Final = RemoteCall("guest_area_changes", _as_json(ChangesPart), TEXT)
"""A part of those changes, in base64. The whole is a msgpack map from UUIDs to blobs or nil."""

# --- guests ------------------------------------------------------------------------------------

GUESTS_PREPARE: Final = RemoteCall("pool_prepare", _as_json(Draft), record(PreparedGuests))
GUESTS_DRAFT: Final = RemoteCall("pool_draft", _WORD, record(Draft))
"""The draft with this token. The next two calls name a draft in the same way."""
GUESTS_NEW: Final = RemoteCall("pool_new_guests", _WORD, TEXTS)
GUESTS_CHECK: Final = RemoteCall("pool_check", _WORD, TEXTS)
GUESTS_PROBLEMS: Final = RemoteCall("pool_problems", _WORD, TEXTS)
"""The obstacles to a takeover that only a holder of the failover with this key can see."""
GUESTS_SAFEGUARDS: Final = RemoteCall("guests_safeguards", _NONE, TEXTS)
"""What the node lacks of libvirt's hook and the guests' udev rule."""
GUESTS_DEPARTURE: Final = RemoteCall("guests_departure", _as_json(MoveCheck), record(MoveOutlook))
"""What keeps running guests from leaving the node in a live migration."""
GUESTS_ARRIVAL: Final = RemoteCall("guests_arrival", _as_json(MoveCheck), record(MoveOutlook))
"""What the node lacks for guests that run elsewhere, as they run now."""
GUESTS_MEMORY: Final = RemoteCall("guests_memory", _NONE, NUMBER)
"""The MiB that the node has for the guests of all failovers, or 0 if it does not know."""
SHUTDOWN_STATE: Final = RemoteCall("shutdown_state", _NONE, record(ShutdownState))
GUEST_POWER: Final = RemoteCall("guest_power", _as_json(PowerRequest), FINDING)
"""Start or shut down a guest on the node. The result says why that is impossible."""
FAILOVER_STATUS: Final = RemoteCall("failover_status", _WORD, optional(record(ServiceStatus)))
"""The node's latest status of the failover with this key, if it has one."""
GUESTS_RUNNING_XML: Final = RemoteCall(
    "guests_running_xml",
    ArgumentFormat[GuestRequest](lambda text: GuestRequest(*text.partition("/")[::2]), "/".join),
    TEXT,
)
"""A guest's XML as it runs on the node, without passwords, or '' if it does not run there."""
GUESTS_FROM_SETS: Final = RemoteCall("guests_from_sets", _as_json(GuestRequest), record(SetOffer))
