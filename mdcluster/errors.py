"""The root of every error that mdcluster raises on purpose.

Each package derives its own tree from :class:`MdclusterError`, so that a shell can turn
anything foreseen into one clear line and an exit code, and let only a bug be a traceback.
"""

from typing import ClassVar

from mdcluster.core.cures import cures_of
from mdcluster.core.legacy import IF_MEANT, IF_OVERWRITTEN
from mdcluster.core.reasons import Code, Reason

__all__ = ["IF_MEANT", "IF_OVERWRITTEN", "MdclusterError"]


class MdclusterError(Exception):
    """Something foreseen went wrong; the text says what, where, why and what to do."""

    default_code: ClassVar[Code] = Code.FAILED

    @property
    def refusal(self) -> Reason:
        """The `Reason` it was raised with, or its text with the code of its class."""
        given = self.args[0] if self.args else ""
        if isinstance(given, Reason):
            return given
        return Reason(self.default_code, str(self), cures=cures_of(given))
