"""A guest's bundle: all that it needs to start on another host, apart from its disks.

An encoded bundle is the same blob in the guest area and between agent and daemon. It holds no
paths, so it cannot choose where its files go. `decode` checks every name and size.
"""

import re
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final
from xml.sax.saxutils import escape

import msgpack  # type: ignore[import-untyped]

from mdcluster.failover.guests.libvirt.domain import XML_MAX_BYTES, Domain, GuestError, parse_domain
from mdcluster.metadata.guest_area import BLOB_BYTES_MAX

FORMAT: Final = 2
FILE_MAX_BYTES: Final = 65 << 20
"""The limit on an uncompressed file. An ARM guest's UEFI variables have 64 MiB, mostly zeros."""
TPM_FILE_MAX_BYTES: Final = 1 << 20
TPM_FILES_MAX: Final = 16
TPM_FILE: Final = re.compile(r"(tpm2|tpm1\.2)/\w[\w.-]{0,63}", re.ASCII)


@dataclass(frozen=True)
class Bundle:
    """The variables and the TPM's files are compressed, since they stay in memory."""

    author: str  # the node on which the guest last ran, or on which its disks were last changed
    xml: str  # libvirt's definition; empty for a transient guest
    running_xml: str = ""  # with the devices that the guest runs with, if those are not in `xml`
    variables: bytes = b""  # empty if the guest has none
    tpm: Mapping[str, bytes] = field(default_factory=dict)
    is_stub: bool = False  # It cannot start the guest: it is sealed, or the area had no room.
    sealed: bytes = b""  # the whole bundle, encrypted; the other fields then lack its secrets

    @cached_property
    def domain(self) -> Domain:
        """The guest as it is to start."""
        return parse_domain(self.running_xml or self.xml)

    def stub(self) -> Bundle:
        name, uuid = escape(self.domain.name), self.domain.uuid
        xml = f"<domain><name>{name}</name><uuid>{uuid}</uuid><memory>0</memory></domain>"
        return Bundle(self.author, xml, is_stub=True)


def expanded(data: bytes, bytes_max: int = FILE_MAX_BYTES) -> bytes:
    reader = zlib.decompressobj()
    try:
        plain = reader.decompress(data, bytes_max)
    except zlib.error:
        plain = b""
    if not reader.eof:
        raise GuestError("a file in its bundle is damaged or too large")
    return plain


def encode(bundle: Bundle) -> bytes:
    record = {
        "format": FORMAT,
        "author": bundle.author,
        "xml": zlib.compress(bundle.xml.encode()),
        "running_xml": zlib.compress(bundle.running_xml.encode()),
        "variables": bundle.variables,
        "tpm": dict(bundle.tpm),
        "is_stub": bundle.is_stub,
        **({"sealed": bundle.sealed} if bundle.sealed else {}),
    }
    data: bytes = msgpack.packb(record)
    if len(data) > BLOB_BYTES_MAX:
        limit = f"{BLOB_BYTES_MAX >> 20} MiB"
        raise GuestError(f"its definition, UEFI variables and TPM state exceed {limit} when packed")
    return data


def decode(data: bytes, uuid: str) -> Bundle:
    match _unpacked(data):
        case {
            "format": int(version),
            "author": str(author),
            "xml": bytes(xml),
            "running_xml": bytes(running_xml),
            "variables": bytes(variables),
            "tpm": dict(tpm),
            "is_stub": bool(is_stub),
            **rest,
        } if version == FORMAT and isinstance(sealed := rest.get("sealed", b""), bytes):
            bundle = Bundle(author, _text(xml), _text(running_xml), variables, tpm, is_stub, sealed)
        case _:
            raise GuestError("its bundle is damaged, or from a later version")
    files = (isinstance(x, bytes) and TPM_FILE.fullmatch(str(name)) for name, x in tpm.items())
    if len(tpm) > TPM_FILES_MAX or not all(files):
        raise GuestError("its bundle has files that belong to no TPM")
    defined = parse_domain(bundle.xml) if bundle.xml else bundle.domain
    if {(x.uuid, x.name) for x in (defined, bundle.domain)} != {(uuid, defined.name)}:
        raise GuestError("its bundle defines another guest")
    if not defined.name or "/" in defined.name:
        raise GuestError("its bundle has a name that libvirt does not allow")
    return bundle


def _unpacked(data: bytes) -> object:
    try:
        return msgpack.unpackb(data)
    except ValueError, msgpack.UnpackException:
        return None


def _text(data: bytes) -> str:
    return expanded(data, XML_MAX_BYTES).decode(errors="replace")
