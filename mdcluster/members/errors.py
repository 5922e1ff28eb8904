"""Errors in accessing a member's metadata."""

from collections.abc import Iterable

from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.errors import MdclusterError


class MembersError(MdclusterError):
    """A member cannot be found, verified, read or written. The message gives cause and remedy."""


class WrongDeviceError(MembersError):
    """The path leads to a different device than expected, so nothing was written."""


class AdoptedByOtherClusterError(MembersError):
    """Another cluster has adopted the member, so nothing was written."""


class NewerCommitError(MembersError):
    """A member holds a newer commit than the commit being written, so writing must stop."""


class OldCopyError(MembersError):
    """A member lacks a commit that was written to it, as if it was restored from a backup."""


class OverwrittenError(MembersError):
    """A program outside the cluster has overwritten the member, so nothing was written."""


def round_refusal(cause: str) -> Refusal:
    """Refuse a step of the round before a commit, for a cause that has no code of its own."""
    return Refusal(Code.PREPARE_FAILED, cause)


def joined(failures: Iterable[Refusal | None]) -> Refusal | None:
    """Return the failures of writes to several disks as one, or None if all writes succeeded."""
    texts = [str(one) for one in failures if one is not None]
    return Refusal(Code.FAILED, "; ".join(texts)) if texts else None
