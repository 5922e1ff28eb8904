"""A hash of the schema of messages and stored records."""

import dataclasses
import enum
import hashlib
from collections.abc import Iterable
from typing import Any, NewType, TypeVar, get_args, get_origin, get_type_hints

from mdcluster.core.model.features import tag_of

# The names below are not encoded, but the pinned hashes were made with their released spelling.
RELEASED_CLASS_NAMES = {
    "ActiveSync": "SyncPass",
    "BitmapSlot": "Slot",
    "CommitVersion": "Stamp",
    "DeviceClaim": "Claim",
    "DryRunPlan": "Plan",
    "HardState": "Promise",
    "Incarnation": "Life",
    "PeerProgress": "Others",
    "PlannedChange": "Outlook",
    "SuspendedRangeReport": "HoldReport",
    "Tombstone": "Gone",
}
RELEASED_FIELD_NAMES = {
    "AddRunningNode": {"incarnation": "life"},
    "ApplyAck": {"version": "stamp", "in_progress": "under_way"},
    "ApplyEntry": {"on_members": "projected", "peer_progress": "others"},
    "ArrayState": {
        "suspect_ranges": "suspect",
        "old_size_sectors": "former_sectors",
        "paused_since_s": "paused_s",
        "last_sync_serial": "last_serial",
        "last_join_epoch": "stays",
        "deferred_fences": "unfenced",
        "next_dev_number": "next_number",
        "reserved_slots": "kept_slots",
    },
    "BitmapSlot": {"incarnation": "life", "join_epoch": "stay"},
    "ClusterState": {"tombstones": "gone"},
    "CompleteFence": {"incarnation": "life"},
    "ConfirmFence": {"incarnation": "life"},
    "DeferFence": {"incarnation": "life"},
    "DryRunPlan": {"changes": "outlooks"},
    "EndIncarnation": {
        "incarnation": "life",
        "join_epoch": "stay",
        "unsent_failures": "unaware_of",
    },
    "Entry": {"version": "stamp", "recent_proposals": "recent"},
    "EntryRecord": {"on_members": "projected"},
    "ForgetArray": {"version": "stamp"},
    "ForgetWriter": {"incarnation": "life"},
    "HardStateRecord": {"hard_state": "promise"},
    "Heartbeat": {"granted_request": "granted_ask"},
    "HeartbeatAck": {
        "storage_error": "trouble",
        "lease_request": "ask",
        "clusterips_digest": "file_digest",
    },
    "Hello": {"cluster_uuid": "formed"},
    "LeaveRecord": {"join_epoch": "stay", "incarnation": "life"},
    "Member": {
        "version_at_re_add": "returned_after",
        "version_at_failure": "left_at",
        "bitmap_covered": "by_bitmap",
    },
    "NodeReport": {
        "suspended_ranges": "holds",
        "uses_reservations": "registers",
        "serial_suspend": "serial_holds",
    },
    "PlannedChange": {"round_kind": "need", "participants": "asked", "must_apply": "must"},
    "PreVote": {"clusterips_digest": "lines_digest"},
    "Prepare": {"paths_are_local": "named"},
    "Register": {"snapshot_count": "snapshots"},
    "RemoveRunningNode": {"incarnation": "life", "join_epoch": "stay"},
    "ReplicateAck": {"version": "stamp"},
    "RequestVote": {"clusterips_digest": "lines_digest", "transfer_term": "transfer"},
    "Restart": {"incarnation": "life", "start_number": "start"},
    "StartRecord": {"start_count": "starts", "leave_records": "left"},
    "Tombstone": {"version": "stamp"},
    "UnblockWrites": {"version": "stamp"},
    "Vote": {"on_members": "projected", "total_entries": "total", "entries": "vector"},
    "WitnessSnapshot": {"on_members": "projected"},
}


def fingerprint(roots: Iterable[type], level: int = 2) -> str:
    """Hash the names, ordered fields, types and enum values of `roots` and all nested classes."""
    lines: dict[type, str] = {}

    def known(hints):
        return [hint for hint in hints if getattr(hint, "SINCE", 0) <= level]

    def text(hint: Any) -> str:
        while isinstance(hint, NewType):
            hint = hint.__supertype__
        hint = hint.__bound__ if isinstance(hint, TypeVar) else hint
        if parts := get_args(hint):
            kind = "tuple" if get_origin(hint) is tuple else ""
            return f"{kind}[{', '.join(map(text, known(parts)))}]"
        if not isinstance(hint, type):
            return repr(hint)  # a `Literal` value, `Annotated` metadata, or a tuple's ellipsis
        name = RELEASED_CLASS_NAMES.get(tag_of(hint), tag_of(hint))
        if dataclasses.is_dataclass(hint) and hint not in lines:
            hints = get_type_hints(hint, include_extras=True)
            released = RELEASED_FIELD_NAMES.get(hint.__name__, {})
            fields = [
                f"{released.get(f.name, f.name)}: {text(hints[f.name])}"
                for f in dataclasses.fields(hint)
                if f.metadata.get("since", 0) <= level
            ]
            lines[hint] = f"{name}({', '.join(fields)})"
        elif issubclass(hint, enum.Enum):
            lines[hint] = f"{name}{[member.value for member in hint]}"
        return name

    for root in known(roots):
        text(root)
    return hashlib.sha256("\n".join(sorted(lines.values())).encode()).hexdigest()[:12]
