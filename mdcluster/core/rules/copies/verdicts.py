"""Why a commit was not written to a member. Decide with `match` and `assert_never`."""

from dataclasses import dataclass
from typing import final

from mdcluster.core.model.ids import DeviceId


@dataclass(frozen=True, slots=True)
class _Verdict:
    message: str


@dataclass(frozen=True, slots=True)
class Unreachable(_Verdict):
    """The disk was not found or did not answer. It may return with its data."""


@final
@dataclass(frozen=True, slots=True)
class OnlyClone(Unreachable):
    """The disk that was found passes for the member, but the array runs on another disk."""


@final
@dataclass(frozen=True, slots=True)
class Unusable(_Verdict):
    """The disk answered, but it rejects writes, is an old copy, or is another disk."""


@final
@dataclass(frozen=True, slots=True)
class Overwritten(_Verdict):
    """A program outside the cluster has overwritten the member."""


@final
@dataclass(frozen=True, slots=True)
class OwnedElsewhere(_Verdict):
    """Another cluster owns the member."""


@final
@dataclass(frozen=True, slots=True)
class StillClaimed(_Verdict):
    """A former writer claimed the disk, and its writes may still arrive."""


WriteVerdict = Unreachable | Unusable | Overwritten | OwnedElsewhere | StillClaimed
FailedWrites = tuple[tuple[DeviceId, WriteVerdict], ...]
