"""The frames that open a connection between two nodes, and the settings on which they must agree.

    HELLO   01, "mdcl", lowest and highest version (u16, big-endian), an encoded `Greeting`
    READY   02
    REFUSE  03, "mdcl", "reason: text" in UTF-8
    DATA    04, the payload

REFUSE and the first 9 bytes of HELLO must never change, so that nodes of any two versions can
explain a refusal to each other.
"""

import struct
import uuid
from dataclasses import dataclass

from mdcluster.core.model.features import added
from mdcluster.mesh.refusals import MeshRefusal, RefusalReason
from mdcluster.wire.codec import Codec
from mdcluster.wire.errors import WireError

HELLO, READY, REFUSE, DATA = b"\x01", b"\x02", b"\x03", b"\x04"
MAGIC = b"mdcl"
TEXT_MAX_BYTES = 512
FIELD_MAX_BYTES = 255

_HELLO_HEADER = struct.Struct("!c4sHH")


@dataclass(frozen=True, slots=True)
class Hello:
    """The identity and settings that a node announces to its peers.

    `versions` is the range (lowest, highest) of supported protocol versions. `cluster_uuid` is ""
    until the cluster's first start. `voters_digest`, a hash of the configured voters, must match
    only while neither node has a `cluster_uuid`, because commits then take over that decision.

    A node that takes its timings from commits sets `watchdog_ms`. Two such nodes compare that value
    instead of `timing_digest`, which differs while the timings are being changed.
    """

    cluster: str
    node: str
    name: str
    boot_id: str
    boot_count: int
    versions: tuple[int, int]
    voters_digest: str
    timing_digest: str
    cluster_uuid: str
    watchdog_ms: int | None = added(None)

    def __post_init__(self) -> None:
        digests = (self.voters_digest, self.timing_digest)
        for text in (self.cluster, self.name, self.boot_id, *digests, self.cluster_uuid):
            if len(text) > FIELD_MAX_BYTES or not text.isprintable():
                raise ValueError("a HELLO field is too long or not printable")
        if not self.cluster or not self.name:
            raise ValueError("cluster and name must not be empty")
        if len(self.node) != 36 or str(uuid.UUID(self.node)) != self.node:
            raise ValueError("node must be a UUID in lower case with hyphens")
        low, high = self.versions
        if not 0 <= low <= high <= 0xFFFF:
            raise ValueError("versions must be lowest, highest")


@dataclass(frozen=True, slots=True)
class Greeting:
    hello: Hello
    instance: int  # This random number tells a reconnect from a second process of the same node.


_CODEC = Codec([Greeting], size_max_bytes=4096)


def hello_frame(greeting: Greeting) -> bytes:
    low, high = greeting.hello.versions
    return _HELLO_HEADER.pack(HELLO, MAGIC, low, high) + _CODEC.encode(greeting)


def read_hello(frame: bytes, versions: tuple[int, int]) -> Greeting | MeshRefusal:
    """Decode a HELLO frame. Return a refusal if it is malformed or supports none of `versions`."""
    if len(frame) < _HELLO_HEADER.size:
        return MeshRefusal(RefusalReason.GARBAGE, "the first frame is not a HELLO")
    kind, magic, low, high = _HELLO_HEADER.unpack_from(frame)
    if kind != HELLO or magic != MAGIC:
        return MeshRefusal(RefusalReason.GARBAGE, "the first frame is not a HELLO")
    if low > versions[1] or high < versions[0]:
        return MeshRefusal(
            RefusalReason.VERSION,
            f"protocol versions {low} to {high} and {versions[0]} to {versions[1]} do not "
            "overlap, so the node with the lower numbers is too old to connect; stop mdclusterd "
            "there, install the other node's release, and start it again. If it already has that "
            "release, remove its [policy] feature_level_max instead",
        )
    try:
        greeting = _CODEC.decode_as(Greeting, frame[_HELLO_HEADER.size :])
    except WireError as bad:
        return MeshRefusal(RefusalReason.GARBAGE, f"HELLO cannot be read: {bad}")
    if greeting.hello.versions != (low, high):
        return MeshRefusal(RefusalReason.GARBAGE, "HELLO has conflicting version ranges")
    return greeting


def encode_refuse_frame(refusal: MeshRefusal) -> bytes:
    text = f"{refusal.reason.value}: {refusal.text}".encode()[:TEXT_MAX_BYTES]
    return REFUSE + MAGIC + text


def decode_refuse_frame(frame: bytes) -> MeshRefusal:
    if frame[1:5] != MAGIC:
        return MeshRefusal(RefusalReason.GARBAGE, "malformed REFUSE frame")
    text = frame[5 : 5 + TEXT_MAX_BYTES].decode(errors="replace")
    safe = "".join(c if c.isprintable() else "?" for c in text)
    code = safe.partition(":")[0]
    theirs = RefusalReason(code) if code in set(RefusalReason) else None
    return MeshRefusal(
        RefusalReason.BY_PEER, f"the peer refused us: {safe or 'no reason given'}", theirs
    )


def find_mismatch(ours: Hello, theirs: Hello) -> MeshRefusal | None:
    """Return why two nodes' settings forbid a connection, or None. The check is symmetric."""
    if theirs.cluster != ours.cluster:
        return MeshRefusal(
            RefusalReason.CLUSTER,
            f"cluster names differ: {theirs.cluster!r} (node {theirs.name!r}) and "
            f"{ours.cluster!r} (node {ours.name!r})",
        )
    if theirs.cluster_uuid and ours.cluster_uuid and theirs.cluster_uuid != ours.cluster_uuid:
        return MeshRefusal(
            RefusalReason.SEPARATE_CLUSTERS,
            f"nodes {theirs.name!r} and {ours.name!r} belong to separately bootstrapped clusters "
            f"({theirs.cluster_uuid} and {ours.cluster_uuid}), each with its own arrays and writer",
        )
    committed = ours.watchdog_ms is not None and ours.watchdog_ms == theirs.watchdog_ms
    if theirs.timing_digest != ours.timing_digest and not committed:
        return MeshRefusal(
            RefusalReason.TIMINGS,
            f"nodes {theirs.name!r} and {ours.name!r} have different timings; "
            "make the timings in mdcluster.toml the same on all nodes (see TIMEOUTS.md)",
        )
    if (
        not (theirs.cluster_uuid or ours.cluster_uuid)
        and theirs.voters_digest != ours.voters_digest
    ):
        return MeshRefusal(
            RefusalReason.VOTERS,
            f"nodes {theirs.name!r} and {ours.name!r} have different voters in clusterips; use "
            "the same list on all nodes",
        )
    return None
