"""The kinds of events that the daemon publishes, with their meanings and display titles."""

from collections.abc import Mapping
from typing import Final

from mdcluster.core.model.labels import change_label, sync_label

FREQUENT_KINDS: Final = frozenset({"sync_moved", "committed", "health_changed"})
"""Events logged only at debug level. The history omits them, and has `changed` for `committed`."""
KINDS: Final[dict[str, str]] = {
    "apply_failed": "this node could not apply a commit",
    "array_kept": "an array in use was left running when the daemon stopped",
    "array_left": "this node has left an array",
    "array_not_running": "an array that should be running on this node is not",
    "asked": "this daemon received a request for a change",
    "changed": "this node applied a committed change",
    "committed": "a commit of an array or of the cluster",
    "completed": "a request that this daemon received was carried out",
    "daemon_started": "this daemon has started",
    "drill_started": "this node has fallen silent for a fence drill",
    "fence_run": "a fence agent run or a preempt has ended",
    "fence_started": "a fence provider has begun to act on a node",
    "health_changed": "this node rates an array differently; counts the arrays by their rating",
    "interrupted": "a client disconnected before the outcome of its request was known",
    "io_held": "this node suspended its writes: its I/O lease expired",
    "io_resumed": "this node resumed its writes",
    "md_hangs": "md on this host is not responding",
    "member_failed": "this node saw a member fail",
    "member_faulty": "a commit has marked a member faulty; gives the cause",
    "node_down": "a node is no longer connected",
    "node_evicted": "a node is marked for fencing",
    "node_fenced": "a node is fenced",
    "node_reported": "a node has reported its state to the new writer",
    "node_restarted": "a node has restarted",
    "node_suspect": "a node has missed heartbeats",
    "node_up": "a node is connected",
    "preempted": "a persistent reservation locks this node out of a member",
    "quorum_restored": "--continue-without has ended",
    "quorum_waived": "this node continues without its only peer",
    "re_add_scheduled": "the writer will try to re-add a failed member",
    "reads_blocked": "this spectator has blocked an array's reads: its data may be out of date",
    "reads_resumed": "this spectator has caught up and serves the array again",
    "refused": "this daemon or the writer refused a change",
    "stalled": "this daemon was stalled",
    "state_directory_failed": "this node cannot write its state directory",
    "state_directory_recovered": "the state directory is writable again",
    "superblock_failed": "a superblock could not be written",
    "sync_finished": "a sync (resync, recovery, check) has ended",
    "sync_moved": "a sync has made progress",
    "sync_started": "a sync has started or resumed",
    "waiting": "a sync is waiting",
    "witness_lost": "this node cannot use the witness",
    "witness_recovered": "this node can use the witness again",
    "writer_changed": "a writer was elected",
    "writer_lost": "this node lost contact with the writer",
    "writer_stood_down": "this node is no longer the writer",
}

TITLES: Final[dict[str, str]] = {
    "apply_failed": "could not apply a change to",
    "array_kept": "left running",
    "array_left": "left",
    "array_not_running": "does not run",
    "asked": "request",
    "drill_started": "silent for a fence drill",
    "fence_run": "fence attempt on",
    "fence_started": "fencing",
    "io_held": "writes suspended without an I/O lease on",
    "io_resumed": "writes resumed on",
    "md_hangs": "md does not respond for",
    "member_failed": "member failed in",
    "member_faulty": "marked faulty in",
    "node_down": "disconnected from",
    "node_evicted": "marked for fencing",
    "node_fenced": "fenced",
    "node_reported": "acknowledged as the writer by",
    "node_restarted": "saw a restart of",
    "node_suspect": "missed heartbeats of",
    "node_up": "connected to",
    "quorum_waived": "continuing without",
    "re_add_scheduled": "re-add scheduled for",
    "writer_changed": "new writer",
    "writer_lost": "lost contact with the writer",
    "writer_stood_down": "writer role given up by",
}
"""For each kind of event, the words that are displayed before the array's or node's name."""
_UNLABELLED_FIELDS: Final = ("why", "how", "device", "result", "action", "provider")


def title(kind: str) -> str:
    return TITLES.get(kind, kind.replace("_", " "))


def format_fields(facts: Mapping[str, object]) -> str:
    if "what" in facts:
        return str(facts["what"])
    if "options" in facts:
        return ": ".join(str(facts[key]) for key in ("options", "why") if key in facts)
    done, end = facts.get("complete_sectors"), facts.get("end_sectors")
    if isinstance(done, int) and isinstance(end, int):
        return f"{sync_label(str(facts.get('sync')))}, {_format_progress(done, end)}"
    shown = dict(facts)
    if "device_name" in shown:
        shown["device"] = shown.pop("device_name")
    return ", ".join(_format_field(key, str(value)) for key, value in shown.items())


def _format_progress(done_sectors: int, end_sectors: int) -> str:
    if not end_sectors:  # A bitmap resync of an array with a single copy has no extent.
        return "nothing to copy"
    if end_sectors < 2048:
        return f"at {done_sectors / 2:g} of {end_sectors / 2:g} KiB"
    return f"at {done_sectors / 2048:.0f} of {end_sectors / 2048:.0f} MiB"


def _format_field(key: str, value: str) -> str:
    if key in _UNLABELLED_FIELDS:
        return value
    if key in ("sync", "change"):
        return sync_label(value) if key == "sync" else change_label(value)
    unit = " ms" if key.endswith("_ms") else ""
    return f"{key.removesuffix('_ms').replace('_', ' ')} {value}{unit}"
