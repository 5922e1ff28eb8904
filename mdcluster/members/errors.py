"""Errors in accessing a member's metadata."""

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
