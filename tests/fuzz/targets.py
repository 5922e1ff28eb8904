"""The fuzzed parsers and their valid seed inputs. Each parser may raise only its own error type.

The targets recompute checksums, because otherwise no mutated input would get past them.
"""

import dataclasses
import enum
import types
import typing
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from uuid import UUID

from mdcluster.config import clusterips
from mdcluster.config.errors import ClusterFileError
from mdcluster.config.keytext import encode_key
from mdcluster.control import protocol, verbs
from mdcluster.control.errors import ProtocolError
from mdcluster.core.messages import MESSAGES
from mdcluster.md.embedded.nbd import protocol as nbd
from mdcluster.mesh import hello
from mdcluster.metadata import cluster_area, layout, rings, superblock
from mdcluster.metadata.errors import DeviceLocation, MetadataError
from mdcluster.runtime.journal import store
from mdcluster.wire.codec import Codec
from mdcluster.wire.errors import WireError
from tests.support import nbd_codec

CODEC = Codec(MESSAGES)
WHERE = DeviceLocation("fuzz")
ID = UUID(int=1)
SCALARS = {int: 1, bool: True, str: str(ID), bytes: b"x", UUID: ID, types.NoneType: None}


class Target(typing.NamedTuple):
    parse: Callable[[bytes], None]
    seeds: Callable[[], list[bytes]]
    errors: tuple[type[Exception], ...] = ()

    def run(self, data):
        with suppress(*self.errors):
            self.parse(data)


def example(hint, choice=0):
    """Return a value of the type `hint`. `choice` selects among union members and enum values."""
    while isinstance(hint, typing.NewType):
        hint = hint.__supertype__
    hint = hint.__bound__ if isinstance(hint, typing.TypeVar) else hint
    origin, parts = typing.get_origin(hint), typing.get_args(hint)
    if origin is tuple:
        return tuple(example(part, choice) for part in parts if part is not ...)
    if parts:
        part = parts[choice % len(parts)]
        return part if origin is typing.Literal else example(part, choice)
    if hint in SCALARS:
        return SCALARS[hint]
    if issubclass(hint, enum.Enum):
        return list(hint)[choice % len(hint)]
    hints = typing.get_type_hints(hint)
    names = hint._fields if issubclass(hint, tuple) else [f.name for f in dataclasses.fields(hint)]
    return hint(**{name: example(hints[name], choice) for name in names})


def parse_wire(data):
    assert CODEC.encode(CODEC.decode(data)) == data


def wire_seeds():
    return sorted({CODEC.encode(example(cls, n)) for cls in MESSAGES for n in range(40)})


def parse_hello(data):
    assert hello.decode_refuse_frame(data).text.isprintable()
    found = hello.read_hello(data, (1, 3))
    if isinstance(found, hello.Greeting):
        assert hello.hello_frame(found) == data
    else:
        assert found.text.isprintable()  # The text of a refusal goes into the log.
        hello.encode_refuse_frame(found)


def hello_seeds():
    return [hello.hello_frame(example(hello.Greeting)), b"\x03mdclname: text"]


def parse_control(data):
    protocol.request_id_of_line(data)
    with suppress(ProtocolError):
        protocol.decode_daemon_line(data)
    verbs.parse_args(protocol.decode_request(data))


def control_seeds():
    return [
        protocol.encode(verbs.build_request(1, v, example(cls))) for v, cls in verbs.ARGS.items()
    ]


def parse_journal(data):
    """Parse the data as a whole journal, as the tail of a valid journal, and as a frame payload."""
    start = store.NEW_JOURNAL_HEADER + b"".join(store._frame(n, EMPTY_BATCH) for n in (1, 2))
    for file in (data, start + data):
        with suppress(store.StoreError):
            store._load(Path("journal"), file)
    store._load(Path("journal"), start + store._frame(3, data))


def journal_seeds():
    records = [example(cls, n) for cls in typing.get_args(store.Record) for n in range(2)]
    batches = [
        store._codec(store.NEWEST_FORMAT).encode(store.Batch((record, record)))
        for record in records
    ]
    return [
        *batches,
        store._frame(3, batches[0]),
        store.NEW_JOURNAL_HEADER + store._frame(1, batches[0]),
    ]


def parse_superblock(data):
    raw = data.ljust(superblock.SUPER_BYTES, b"\0")
    found = superblock.decode(raw, WHERE, verify_checksum=False)
    assert superblock.decode(superblock.encode(found), WHERE) == found


def superblock_seeds():
    block = dataclasses.replace(
        example(superblock.Superblock), set_name="a", super_offset_sectors=8
    )
    return [superblock.encode(block).rstrip(b"\0")]


def parse_area(data):
    """Parse the data as a ring record if it has that magic, and otherwise as an area header."""
    if data.startswith(rings.RECORD_MAGIC):
        raw = data.ljust(layout.RECORD_BYTES, b"\0")[: layout.RECORD_BYTES]
        at = rings._RECORD_DIGEST_AT
        head, rest = raw[:at], raw[at + cluster_area.DIGEST_BYTES :]
        with suppress(MetadataError):
            rings.decode_record(raw, WHERE)
        record = rings.decode_record(head + cluster_area.digest(head, rest) + rest, WHERE)
        assert rings.decode_record(rings.encode_record(record), WHERE) == record
        return
    raw = data.ljust(layout.HEADER_BYTES, b"\0")[: layout.HEADER_BYTES]
    body = raw[: -cluster_area.DIGEST_BYTES]
    sealed = body + cluster_area.digest(body)
    cluster_area.newest_header([raw, sealed], "fuzz")
    header = cluster_area.decode_header(sealed, WHERE)
    assert cluster_area.decode_header(cluster_area.encode_header(header), WHERE) == header


def area_seeds():
    area = layout.area_for_slots(layout.RING_AND_SLOT_COUNTS[0][1], 4096)
    header = dataclasses.replace(example(cluster_area.AreaHeader), area=area)
    return [
        cluster_area.encode_header(header)[:400],
        rings.encode_record(example(rings.RingRecord))[:200],
    ]


def parse_clusterips(data):
    file = clusterips.parse_cluster_file(data)
    assert clusterips.parse_cluster_file("\n".join(map(clusterips.render_line, file.nodes))) == file


def clusterips_seeds():
    return [
        b"192.0.2.1:1,[fe80::1%eth0]:2 a priority=5 # note\nhost.example spectator\n",
        f"localhost a key={encode_key(bytes(32))}\n[::2] key=revoked\n".encode(),
    ]


def parse_nbd(data):
    for decode in (
        nbd.decode_client_flags,
        nbd.decode_option,
        nbd.decode_info_request,
        nbd.decode_name,
    ):
        with suppress(nbd.NbdProtocolError):
            decode(data)
    request = nbd.decode_request(data)
    assert request.pack() == data and request.payload_bytes <= nbd.PAYLOAD_MAX_BYTES
    if not nbd.check_request(request, size_bytes=1 << 30, read_only=False, align_bytes=512):
        assert request.offset_bytes + request.length_bytes <= 1 << 30


def nbd_seeds():
    request, info = nbd.NbdRequest(nbd.NbdCommand.WRITE, 1, 512, 512), nbd.InfoRequest("a", (3,))
    return [request.pack(), info.pack(), nbd_codec.encode_option(nbd.NbdOption.GO), bytes(4)]


EMPTY_BATCH = store._codec(store.NEWEST_FORMAT).encode(store.Batch(()))
TARGETS = {
    "wire": Target(parse_wire, wire_seeds, (WireError,)),
    "hello": Target(parse_hello, hello_seeds),
    "control": Target(parse_control, control_seeds, (ProtocolError,)),
    "journal": Target(parse_journal, journal_seeds, (store.StoreError,)),
    "superblock": Target(parse_superblock, superblock_seeds, (MetadataError,)),
    "cluster-area": Target(parse_area, area_seeds, (MetadataError,)),
    "clusterips": Target(parse_clusterips, clusterips_seeds, (ClusterFileError,)),
    "nbd": Target(parse_nbd, nbd_seeds, (nbd.NbdProtocolError,)),
}
