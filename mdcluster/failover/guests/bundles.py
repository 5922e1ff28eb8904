"""A guest's bundle: all that it needs to start on another host, apart from its disks.

A bundle is one JSON text, on disk and on the network. It holds no paths, so a received one cannot
choose where its files go. `decode` checks every name and size.
"""

import base64
import hashlib
import json
import re
import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from mdcluster.failover.guests.domain import Domain, GuestError, parse_domain

ENCODED_MAX_BYTES: Final = 700_000
"""The limit on an encoded bundle, which must fit into the result of one remote call."""
FILE_MAX_BYTES: Final = 65 << 20
"""The limit on an uncompressed file. An ARM guest's UEFI variables have 64 MiB, mostly zeros."""
TPM_FILE_MAX_BYTES: Final = 1 << 20
TPM_FILES_MAX: Final = 16
TPM_FILE: Final = re.compile(r"(tpm2|tpm1\.2)/\w[\w.-]{0,63}", re.ASCII)
DIGEST: Final = re.compile(r"[0-9a-f]{16}")


class Stamp(NamedTuple):
    """The version of a guest's bundle, which holds its definition, UEFI variables and TPM state.
    The higher stamp marks the newer bundle.

    The epoch, from `stamp_epoch`, is compared first, so a later owner's bundle wins, whatever the
    hosts' clocks say. The serial is a time in milliseconds that rises with each bundle.
    """

    epoch: int = 0  # see `stamp_epoch`
    serial: int = 0


def stamp_epoch(last_join_epoch: int, *, is_alone: bool) -> int:
    """Return the `Stamp.epoch` for the bundles that a host packs, so that they count as newer than
    those of the failover's earlier owners.

    `last_join_epoch` is that of the failover's first array, and rises whenever a node starts the
    array. During a live migration, two hosts have the arrays. The one that keeps them (`is_alone`)
    gets a higher epoch than the other, even if the other started them later.
    """
    return 2 * last_join_epoch + (1 if is_alone else 0)


@dataclass(frozen=True, slots=True)
class Contents:
    """A guest's definition, UEFI variables and TPM state.

    The variables and the TPM's files are compressed, since they stay in the daemon's locked memory.
    """

    xml: str
    variables: bytes = b""  # empty if the guest has none
    tpm: Mapping[str, bytes] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Bundle:
    stamp: Stamp
    contents: Contents

    @property
    def domain(self) -> Domain:
        return parse_domain(self.contents.xml)


def digest_of(bundles: Iterable[Bundle]) -> str:
    """Return the digest that names a set of bundles.

    The digest covers the guests' definitions, but not their UEFI variables and TPM state, which
    change often.
    """
    definitions = sorted(one.contents.xml for one in bundles)
    return hashlib.sha256(json.dumps(definitions).encode()).hexdigest()[:16]


def expanded(data: bytes, bytes_max: int = FILE_MAX_BYTES) -> bytes:
    reader = zlib.decompressobj()
    try:
        plain = reader.decompress(data, bytes_max)
    except zlib.error:
        plain = b""
    if not reader.eof:
        raise GuestError("a file in its bundle is damaged or too large")
    return plain


def encode(bundle: Bundle) -> str:
    contents = bundle.contents
    record = {
        "stamp": bundle.stamp,
        "xml": _text(zlib.compress(contents.xml.encode())),
        "variables": _text(contents.variables),
        "tpm": {name: _text(data) for name, data in contents.tpm.items()},
    }
    if len(text := json.dumps(record)) > ENCODED_MAX_BYTES:
        limit = f"{ENCODED_MAX_BYTES // 1000} kB"
        raise GuestError(f"its definition, UEFI variables and TPM state exceed {limit} when packed")
    return text


def decode(text: object, guest: str) -> Bundle:
    try:
        if not isinstance(text, str) or len(text) > ENCODED_MAX_BYTES:
            raise ValueError
        record = json.loads(text)
        xml = expanded(_data(record["xml"]), TPM_FILE_MAX_BYTES).decode()
        tpm = {name: _data(data) for name, data in record["tpm"].items()}
        bundle = Bundle(
            parse_stamp(record["stamp"]), Contents(xml, _data(record["variables"]), tpm)
        )
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        raise GuestError("its bundle is damaged") from None
    if len(tpm) > TPM_FILES_MAX or not all(map(TPM_FILE.fullmatch, tpm)):
        raise GuestError("its bundle has files that belong to no TPM")
    if bundle.domain.name != guest:
        raise GuestError("its bundle defines another guest")
    return bundle


def parse_stamp(value: Any) -> Stamp:
    """Return the stamp for a JSON list of two integers. Raise ValueError for any other value."""
    if not isinstance(value, list) or [type(one) for one in value] != [int, int]:
        raise ValueError("this is not a stamp")
    return Stamp(*value)


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _data(text: str) -> bytes:
    return base64.b64decode(text, validate=True)
