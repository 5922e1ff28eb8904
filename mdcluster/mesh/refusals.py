"""What was turned away, and why: counted always, logged once.

A peer with a wrong configuration knocks every two seconds for days. Its reason is one line in
the log; how often is in the counters and, per link, in ``mdcadm --cluster``.
"""

import enum
import logging
import time
from collections import Counter, OrderedDict, deque
from dataclasses import dataclass

REMEMBERED_MAX = 256
LINES_PER_MINUTE_MAX = 60
TEXT_CHARS_MAX = 512


class Reason(enum.StrEnum):
    """Why something was refused; the keys of the counters."""

    CLUSTER = "cluster"  # another cluster's name
    VERSION = "version"  # no protocol version in common
    TIMINGS = "timings"  # other timings
    VOTERS = "voters"  # not formed yet, and another idea of who votes
    FORMED = "formed"  # both belong to a cluster, each to one of its own
    OWN_UUID = "own-uuid"  # our own identity at a peer
    NAME = "name"  # not a name of our clusterips, or not the one expected there
    ADDRESS = "address"  # a known name from an unexpected address
    DUPLICATE = "duplicate"  # a second live node with one identity, or one name
    GARBAGE = "garbage"  # frames that are none of ours
    NOT_ZEROMQ = "not-zeromq"  # no ZeroMQ handshake
    NO_HELLO = "no-hello"  # connected, and went or waited without a HELLO
    OVERSIZE = "oversize"  # a payload above the limit
    TOO_MANY = "too-many"  # more connections than nodes could need
    PAYLOAD = "payload"  # refused by those above the mesh
    RESOLVE = "resolve"  # a host name without an address
    SYSTEM = "system"  # this host could not, e.g. out of file descriptors
    PLAIN_TEXT = "plain-text"  # only one side uses keys
    UNKNOWN_KEY = "unknown-key"  # a key that is not in clusterips, or is revoked
    WRONG_KEY = "wrong-key"  # a key that is not the one of that name or UUID
    HANDSHAKE = "handshake"  # the listener hangs up without a reason
    BY_PEER = "by-peer"  # the peer refused us


_SAME_FILE = "clusterips is the same on both nodes and each has run mdcadm --reload"
_ONE_IDENTITY = (
    "one of the two daemons is stopped; start a cloned host with an empty state directory"
)
_ENDS = {
    Reason.CLUSTER: "mdcluster.toml names the same cluster on both; restart the corrected node",
    Reason.VERSION: "both nodes run compatible versions of mdcluster",
    Reason.TIMINGS: "mdcluster.toml has the same timings on both; restart the corrected node",
    Reason.VOTERS: _SAME_FILE,
    Reason.FORMED: (
        "one node leaves its cluster: mdcadm --release its arrays, stop mdclusterd there, and "
        "start it with an empty state directory"
    ),
    Reason.NAME: _SAME_FILE,
    Reason.ADDRESS: _SAME_FILE,
    Reason.PLAIN_TEXT: _SAME_FILE,
    Reason.UNKNOWN_KEY: _SAME_FILE,
    Reason.WRONG_KEY: _SAME_FILE,
    Reason.HANDSHAKE: _SAME_FILE,
    Reason.OWN_UUID: _ONE_IDENTITY,
    Reason.DUPLICATE: _ONE_IDENTITY,
    Reason.RESOLVE: "/etc/hosts or DNS resolves the name, or clusterips lists an IP address",
}


@dataclass(frozen=True, slots=True)
class Refusal:
    """One reason, and a text for people that says what differs.

    ``theirs`` is the peer's reason where it was the peer who refused.
    """

    reason: Reason
    text: str
    theirs: Reason | None = None

    @property
    def ends(self) -> str:
        """Completes "this ends when ..."."""
        return _ENDS.get(self.theirs or self.reason, "a connection attempt succeeds")


class Refusals:
    """Counts refusals by reason and logs each kind once per source.

    The memory of what was logged holds the last :data:`REMEMBERED_MAX` kinds.
    """

    def __init__(self, log: logging.Logger) -> None:
        self.counts: Counter[str] = Counter()
        self.latest: dict[str, str] = {}
        self._logged_s: deque[float] = deque(maxlen=LINES_PER_MINUTE_MAX)
        self._log = log
        self._said: OrderedDict[tuple[Reason, Reason | None, str], None] = OrderedDict()

    def note(self, refusal: Refusal, source: str) -> None:
        """Count ``refusal``; log it unless ``source`` was refused for this reason before."""
        self.counts[refusal.reason.value] += 1
        self.latest[refusal.reason.value] = f"{source}: {refusal.text}"[:TEXT_CHARS_MAX]
        key = (refusal.reason, refusal.theirs, source)
        if key in self._said:
            self._said.move_to_end(key)
            return
        now_s = time.monotonic()
        if len(self._logged_s) == LINES_PER_MINUTE_MAX and now_s - self._logged_s[0] < 60:
            return
        self._logged_s.append(now_s)
        self._said[key] = None
        if len(self._said) > REMEMBERED_MAX:
            self._said.popitem(last=False)
        self._log.warning(
            "%s: refused (%s): %s; repeats are counted but not logged",
            source,
            refusal.reason.value,
            refusal.text,
        )

    def forget(self, source: str) -> None:
        """``source`` was let in: its next refusal is news again."""
        for key in [key for key in self._said if key[2] == source]:
            del self._said[key]
