"""Why a commit was not written to a member. Decide with `match` and `assert_never`.

A verdict is also its own message, because the released `SuperblocksWritten` carries texts.
"""

from typing import Any, ClassVar, Self, final

from mdcluster.core.model.reasons import Code, Refusal, as_refusal


class _Verdict(Refusal):
    CODE: ClassVar[Code]

    def __new__(cls, message: str) -> Self:
        return super().__new__(cls, cls.CODE, message)

    def __reduce__(self) -> tuple[type[Self], Any]:
        return type(self), (str(self),)


class Unreachable(_Verdict):
    """The disk was not found or did not answer. It may return with its data."""

    CODE = Code.UNAVAILABLE


@final
class OnlyClone(Unreachable):
    """The disk that was found passes for the member, but the array runs on another disk."""


@final
class Unusable(_Verdict):
    """The disk answered, but it rejects writes, is an old copy, or is another disk."""

    CODE = Code.FAILED


@final
class Overwritten(_Verdict):
    """A program outside the cluster has overwritten the member."""

    CODE = Code.INVALID


@final
class AdoptedElsewhere(_Verdict):
    """Another cluster owns the member."""

    CODE = Code.CONFLICT


@final
class StillClaimed(_Verdict):
    """A former writer claimed the disk, and its writes may still arrive."""

    CODE = Code.BUSY


WriteVerdict = Unreachable | Unusable | Overwritten | AdoptedElsewhere | StillClaimed


def verdict_of(failure: str) -> WriteVerdict:
    """Return an entry of `SuperblocksWritten.failed` as a verdict.

    Programs that were written for a release build that event from reason codes or plain texts.
    """
    if isinstance(failure, WriteVerdict):
        return failure
    for kind in (Unreachable, Overwritten, AdoptedElsewhere, StillClaimed):
        if as_refusal(failure).code == kind.CODE:
            return kind(failure)
    return Unusable(failure)
