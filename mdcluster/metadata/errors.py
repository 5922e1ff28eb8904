"""Exceptions for unusable metadata on a member.

Each error gives the device, the byte offset, the problem and advice. The decoders raise no other
exception, whatever their input.
"""

from __future__ import annotations

from dataclasses import dataclass

from mdcluster.errors import MdclusterError


@dataclass(frozen=True, slots=True)
class DeviceLocation:
    """The device and byte offset that an error message refers to. `path` is never opened.

    An offset of None stands for the whole device, or for a value that is not on a device yet.
    """

    path: str
    offset_bytes: int | None = None

    def offset_by(self, delta_bytes: int) -> DeviceLocation:
        return DeviceLocation(self.path, (self.offset_bytes or 0) + delta_bytes)

    def __str__(self) -> str:
        return (
            self.path if self.offset_bytes is None else f"{self.path} at byte {self.offset_bytes}"
        )


class MetadataError(MdclusterError):
    """The base class of metadata errors. `kind` is a stable identifier for scripts."""

    kind = "metadata"

    def __init__(self, location: DeviceLocation, what: str, advice: str = "") -> None:
        text = f"{location}: {what}"
        super().__init__(f"{text}; {advice}" if advice else text)
        self.location = location
        self.what = what
        self.advice = advice

    def as_dict(self) -> dict[str, str | int | None]:
        return {
            "kind": self.kind,
            "device": self.location.path,
            "offset_bytes": self.location.offset_bytes,
            "what": self.what,
            "advice": self.advice,
        }


class NotFoundError(MetadataError):
    kind = "not-found"


class NoSuperblockError(NotFoundError):
    kind = "no-superblock"


class NoAreaError(NotFoundError):
    kind = "no-area"


class DamagedError(MetadataError):
    kind = "damaged"


class BadChecksumError(DamagedError):
    kind = "bad-checksum"


class TornError(DamagedError):
    """A block's start and end come from different writes: a write was interrupted or is running."""

    kind = "torn"


class MisplacedError(DamagedError):
    """A block is valid, but is stored at the wrong location."""

    kind = "misplaced"


class OverlapError(DamagedError):
    """Two structures overlap on the device, or a structure extends beyond the device's end."""

    kind = "overlap"


class ForkedError(DamagedError):
    """Members have diverged: they were used separately, or disagree on a commit's contents."""

    kind = "forked"


class UnfinishedError(MetadataError):
    """A metadata update, such as an adoption, was interrupted and can still be completed."""

    kind = "unfinished"


class ForeignError(MetadataError):
    """The metadata is valid, but belongs to another cluster, array or device."""

    kind = "foreign"


class StaleError(MetadataError):
    """The metadata is valid, but is older than the metadata on other members."""

    kind = "stale"


class UnsupportedError(MetadataError):
    kind = "unsupported"


class TooSmallError(MetadataError):
    kind = "too-small"


class TooLargeError(MetadataError):
    kind = "too-large"


class DeviceError(MetadataError):
    """The operating system refused to open, read or write the device."""

    kind = "device"


class WriteRejectedError(DeviceError):
    """The device itself rejected a write, so the cause is not a path failure."""


class UnstableReadError(MetadataError):
    """No two consecutive reads were equal, because the metadata is being rewritten constantly."""

    kind = "unsteady"


class NewerFormatError(UnsupportedError):
    """A later release of mdcluster wrote this metadata. It is intact and must not be repaired."""
