"""Reasons for refusing a connection or a payload, with their counters and log lines.

A misconfigured peer may retry every two seconds for days. Every refusal is therefore counted, but
each reason is logged only once per source. `mdcadm --cluster` shows the counts.
"""

import enum
import logging
import time
from collections import Counter, OrderedDict, deque
from dataclasses import dataclass

REMEMBERED_REFUSALS_MAX = 256
LINES_PER_MINUTE_MAX = 60
TEXT_CHARS_MAX = 512


class RefusalReason(enum.StrEnum):
    """Why a connection or payload was refused. The values are the keys of `Mesh.refusal_counts`."""

    CLUSTER = "cluster"  # The two nodes have different cluster names.
    VERSION = "version"  # The nodes have no protocol version in common.
    TIMINGS = "timings"  # The nodes' timing settings differ.
    VOTERS = "voters"  # The cluster has never started, and the nodes list different voters.
    SEPARATE_CLUSTERS = "formed"  # The nodes belong to clusters with different UUIDs.
    OWN_UUID = "own-uuid"  # The peer has this node's UUID.
    NAME = "name"  # The peer's name is not in clusterips, or is listed for another address.
    ADDRESS = "address"  # A node connects from an address that clusterips does not list for it.
    DUPLICATE = "duplicate"  # Two nodes use the same UUID or the same name.
    GARBAGE = "garbage"  # A frame is malformed or unexpected.
    NOT_ZEROMQ = "not-zeromq"  # The client did not complete a ZeroMQ handshake.
    NO_HELLO = "no-hello"  # The peer disconnected or timed out before it identified itself.
    OVERSIZE = "oversize"  # A payload exceeds the size limit.
    TOO_MANY = "too-many"  # The listening socket has reached its connection limit.
    PAYLOAD = "payload"  # A payload could not be decoded, or the core rejected it.
    RESOLVE = "resolve"  # A host name does not resolve.
    SYSTEM = "system"  # A local system call failed, for example for lack of file descriptors.
    PLAIN_TEXT = "plain-text"  # Only one of the two nodes uses encryption.
    UNKNOWN_KEY = "unknown-key"  # The key is revoked or is not in clusterips.
    WRONG_KEY = "wrong-key"  # The key differs from the one that clusterips lists for the node.
    HANDSHAKE = "handshake"  # The peer keeps aborting the handshake without giving a reason.
    BY_PEER = "by-peer"  # The peer refused this node.


_CURE_SAME_CLUSTERIPS = "clusterips is the same on both nodes and each has run mdcadm --reload"
_CURE_DUPLICATE_IDENTITY = (
    "one of the two daemons is stopped; start a cloned host with an empty state directory"
)
_CURES = {
    RefusalReason.CLUSTER: (
        "mdcluster.toml names the same cluster on both; restart the corrected node"
    ),
    RefusalReason.VERSION: "both nodes run compatible versions of mdcluster",
    RefusalReason.TIMINGS: (
        "mdcluster.toml has the same timings on both; restart the corrected node"
    ),
    RefusalReason.VOTERS: _CURE_SAME_CLUSTERIPS,
    RefusalReason.SEPARATE_CLUSTERS: (
        "one node leaves its cluster: mdcadm --release its arrays, stop mdclusterd there, and "
        "start it with an empty state directory"
    ),
    RefusalReason.NAME: _CURE_SAME_CLUSTERIPS,
    RefusalReason.ADDRESS: _CURE_SAME_CLUSTERIPS,
    RefusalReason.PLAIN_TEXT: _CURE_SAME_CLUSTERIPS,
    RefusalReason.UNKNOWN_KEY: _CURE_SAME_CLUSTERIPS,
    RefusalReason.WRONG_KEY: _CURE_SAME_CLUSTERIPS,
    RefusalReason.HANDSHAKE: _CURE_SAME_CLUSTERIPS,
    RefusalReason.OWN_UUID: _CURE_DUPLICATE_IDENTITY,
    RefusalReason.DUPLICATE: _CURE_DUPLICATE_IDENTITY,
    RefusalReason.RESOLVE: "/etc/hosts or DNS resolves the name, or clusterips lists an IP address",
}


@dataclass(frozen=True, slots=True)
class MeshRefusal:
    reason: RefusalReason
    text: str
    peer_reason: RefusalReason | None = None  # set if it was the peer that refused

    @property
    def cure(self) -> str:
        """The remedy for this refusal, worded to complete the sentence "this ends when ..."."""
        return _CURES.get(self.peer_reason or self.reason, "a connection attempt succeeds")


class RefusalLog:
    def __init__(self, log: logging.Logger) -> None:
        self.counts: Counter[str] = Counter()
        self.latest_by_reason: dict[str, str] = {}
        self._log_times_s: deque[float] = deque(maxlen=LINES_PER_MINUTE_MAX)
        self._log = log
        self._logged_refusals: OrderedDict[
            tuple[RefusalReason, RefusalReason | None, str], None
        ] = OrderedDict()

    def record(self, refusal: MeshRefusal, source: str) -> None:
        self.counts[refusal.reason.value] += 1
        self.latest_by_reason[refusal.reason.value] = f"{source}: {refusal.text}"[:TEXT_CHARS_MAX]
        key = (refusal.reason, refusal.peer_reason, source)
        if key in self._logged_refusals:
            self._logged_refusals.move_to_end(key)
            return
        now_s = time.monotonic()
        if len(self._log_times_s) == LINES_PER_MINUTE_MAX and now_s - self._log_times_s[0] < 60:
            return
        self._log_times_s.append(now_s)
        self._logged_refusals[key] = None
        if len(self._logged_refusals) > REMEMBERED_REFUSALS_MAX:
            self._logged_refusals.popitem(last=False)
        self._log.warning(
            "%s: refused (%s): %s; repeats are counted but not logged",
            source,
            refusal.reason.value,
            refusal.text,
        )

    def forget(self, source: str) -> None:
        """Let `record` log the refusals of `source` again, even for reasons already logged."""
        for key in [key for key in self._logged_refusals if key[2] == source]:
            del self._logged_refusals[key]
