"""The interface to a witness's storage, and a synchronous client for it.

Each node has one record on the witness, its *register*. An *access* writes that register durably
and then reads all registers, as in Disk Paxos. Of two completed accesses, at least one thus sees
the other's write, which lets the core count the witness as a voter (docs/adr/elections.md). A
witness that loses writes would break this rule, so the client gives it a new ID, which has no vote.
"""

import hashlib
import zlib
from dataclasses import dataclass, replace
from typing import Protocol, runtime_checkable

from mdcluster.core.effects import AccessWitness
from mdcluster.core.events import WitnessAccessed
from mdcluster.core.model.features import added
from mdcluster.core.model.ids import U32, NodeId
from mdcluster.core.model.witness import WitnessRecord, WitnessSnapshot
from mdcluster.errors import MdclusterError
from mdcluster.wire.codec import Codec
from mdcluster.witness import log as snapshot_log


class WitnessError(MdclusterError):
    """The witness cannot be used now. A write that raises this error may still have been stored."""


@dataclass(frozen=True, slots=True)
class Register:
    """The record that one node keeps on the witness. The `snapshot_` fields describe the copy of
    all entries that the node last stored there as the writer."""

    cluster: str
    serial: int  # counts the node's writes to the witness
    record: WitnessRecord
    snapshot_term: U32 = 0  # 0 if the node has stored no snapshot
    snapshot_count: int = 0
    snapshot_bytes: int = 0
    snapshot_digest: bytes = b""
    snapshot_is_log: bool = added(False, since=7)


@dataclass(frozen=True, slots=True)
class WitnessContents:
    id: NodeId
    registers: dict[NodeId, Register]


# A snapshot is stored compressed. With the names of all guests, it can exceed a message's size.
CODEC = Codec([Register, WitnessSnapshot], size_max_bytes=4 << 20)


class Backend(Protocol):
    """A witness's storage. Calls must not overlap, and raise `MdclusterError` on failure."""

    kind: str
    location: str

    def read(self) -> WitnessContents:
        """Return every node's `Register`, including all writes completed before this call."""

    def write(self, register: Register, snapshot: bytes | None) -> None:
        """Durably store `register`, and `snapshot` (all entries) if given. Call `read` first."""

    def read_snapshot(self, register: Register) -> bytes:
        """Return the snapshot of a `register` from the last `read`, without checking its digest."""

    def renew(self) -> None:
        """Give the witness a new ID, under which it has no vote yet."""

    def close(self) -> None:
        """Close files and connections. The next call opens them again."""


@runtime_checkable
class _LogBackend(Protocol):
    """A witness's storage that can hold a snapshot as a log."""

    block_bytes: int  # a torn write can damage every block that it touches
    refuses_late_writes: bool

    def write_piece(self, register: Register, piece: snapshot_log.AreaPatch) -> None:
        """Durably store `piece`, and `register` no earlier. Call `read` first."""


def load_snapshot(backend: Backend, register: Register) -> WitnessSnapshot:
    data = backend.read_snapshot(register)
    if hashlib.sha256(data).digest() != register.snapshot_digest:
        raise WitnessError(
            f"{backend.location}: the commits stored by {register.record.name} are damaged or "
            "being replaced; the next writer stores them again"
        )
    if register.snapshot_is_log:
        return snapshot_log.decode(CODEC, data)
    return CODEC.decode_as(WitnessSnapshot, zlib.decompress(data))


class WitnessClient:
    def __init__(self, backend: Backend, cluster: str) -> None:
        self.backend = backend
        self.id: NodeId | None = None
        self._cluster = cluster
        self._min_expected_serials: dict[NodeId, int] = {}
        self._snapshot_cache: tuple[WitnessSnapshot, bytes, bytes] | None = None
        self._log_backend = backend if isinstance(backend, _LogBackend) else None
        # The logs that this node may append to, by digest. A failed write may have stored either.
        self._logs: dict[bytes, snapshot_log.Log] = {}
        # A campaign fetches the same snapshot at least twice. The key is the digest.
        self._fetched: dict[bytes, WitnessSnapshot] = {}

    def read(self) -> WitnessContents:
        contents, where = self.backend.read(), self.backend.location
        for register in contents.registers.values():
            if register.cluster != self._cluster:
                raise WitnessError(
                    f"{where} is the witness of cluster {register.cluster}; give each cluster "
                    "its own"
                )
        if contents.id != self.id:
            self.id, self._min_expected_serials = contents.id, {}
        serials = {node: register.serial for node, register in contents.registers.items()}
        if any(serials.get(node, 0) < least for node, least in self._min_expected_serials.items()):
            self.backend.renew()
            raise WitnessError(
                f"{where} has lost writes (restored from a backup?); it votes again once the "
                "hosts have a quorum without it"
            )
        for node, serial in serials.items():
            # A node's newest write may be unfinished and vanish, so only older writes must persist.
            self._min_expected_serials[node] = max(
                serial - 1, self._min_expected_serials.get(node, 0)
            )
        return contents

    def access(self, effect: AccessWitness) -> WitnessAccessed:
        registers = self._read_registers(effect.witness)
        if effect.record is not None:
            self._write(registers.get(effect.record.node), effect.record, effect.snapshot)
            registers = self._read_registers(effect.witness)
        newest = max(registers.values(), key=lambda one: one.snapshot_term, default=None)
        snapshot, fetched, self._fetched = None, self._fetched, {}
        if effect.fetch and newest is not None and newest.snapshot_term:
            snapshot = fetched.get(newest.snapshot_digest) or load_snapshot(self.backend, newest)
            self._fetched = {newest.snapshot_digest: snapshot}
        records = tuple(register.record for register in registers.values())
        return WitnessAccessed(effect.witness, "", records, snapshot)

    def _read_registers(self, expected: NodeId) -> dict[NodeId, Register]:
        contents = self.read()
        if contents.id != expected:
            raise WitnessError(
                f"{self.backend.location} is witness {contents.id}, and the cluster uses "
                f"{expected}; it is replaced once the hosts have a quorum without it"
            )
        return contents.registers

    def _write(
        self, old: Register | None, record: WitnessRecord, snapshot: WitnessSnapshot | None
    ) -> None:
        old = old or Register(self._cluster, 0, record)
        record = replace(record, term=max(record.term, old.record.term))
        new, changed = replace(old, serial=old.serial + 1, record=record), None
        log = self._logs.get(old.snapshot_digest)
        if snapshot is not None and not (log and log.snapshot == snapshot):
            if self._log_backend and snapshot_log.is_needed(snapshot):
                self._write_log(self._log_backend, new, snapshot)
                return
            data, digest = self._encode(snapshot)
            if digest != old.snapshot_digest:
                changed, count = data, old.snapshot_count + 1
                new = Register(
                    self._cluster, new.serial, record, snapshot.term, count, len(data), digest
                )
        self.backend.write(new, changed)
        self._min_expected_serials[record.node] = new.serial

    def _write_log(
        self, backend: _LogBackend, register: Register, snapshot: WitnessSnapshot
    ) -> None:
        """Store `snapshot`. `register` is the next to write, and still describes the old one."""
        old = self._logs.get(register.snapshot_digest)
        encoder = snapshot_log.Encoder(CODEC, backend.block_bytes)
        log, data = encoder.update(old, snapshot, register.record.sent_ms)
        if log.size_bytes > snapshot_log.SIZE_MAX_BYTES:
            raise WitnessError(
                f"{self.backend.location}: {log.size_bytes} bytes of commits do not fit; release "
                "arrays, or use another voter instead of the witness"
            )
        self._logs = {log.sha256.digest(): log}
        if old and backend.refuses_late_writes:  # Elsewhere, a retry must not use the same offset.
            self._logs[register.snapshot_digest] = old
        start_bytes = log.size_bytes - len(data)
        count = register.snapshot_count if start_bytes else register.snapshot_count + 1
        *early, last = (
            snapshot_log.AreaPatch(
                count % 2, start_bytes + at, data[at : at + snapshot_log.PIECE_MAX_BYTES]
            )
            for at in range(0, len(data), snapshot_log.PIECE_MAX_BYTES)
        )
        assert self.id is not None
        for piece in early:
            # The register changes with each piece, so etcd refuses a delayed piece of an older log.
            backend.write_piece(register, piece)
            self._min_expected_serials[register.record.node] = register.serial
            self._read_registers(self.id)
            register = replace(register, serial=register.serial + 1)
        register = replace(
            register,
            snapshot_term=snapshot.term,
            snapshot_count=count,
            snapshot_bytes=log.size_bytes,
            snapshot_digest=log.sha256.digest(),
            snapshot_is_log=True,
        )
        backend.write_piece(register, last)
        self._min_expected_serials[register.record.node] = register.serial

    def _encode(self, snapshot: WitnessSnapshot) -> tuple[bytes, bytes]:
        if self._snapshot_cache is None or self._snapshot_cache[0] != snapshot:
            data = zlib.compress(CODEC.encode(snapshot), 1)
            self._snapshot_cache = snapshot, data, hashlib.sha256(data).digest()
        return self._snapshot_cache[1:]
