"""The base class of every error that mdcluster raises on purpose.

Each package derives its errors from `MdclusterError`. A program can thus turn any expected error
into one clear line and an exit code, and only a bug produces a traceback.
"""

from typing import ClassVar

from mdcluster.core.model.cures import Hint
from mdcluster.core.model.reasons import Code, Refusal


class MdclusterError(Exception):
    """An expected error. Its message says what failed, where and why, and how to fix it."""

    default_code: ClassVar[Code] = Code.FAILED

    @property
    def refusal(self) -> Refusal:
        """This error as a `Refusal` (code, text and cures). Plain text gets `default_code`."""
        given = self.args[0] if self.args else ""
        if isinstance(given, Refusal):
            return given
        return Refusal(self.default_code, given if isinstance(given, Hint) else str(self))


class RequestError(MdclusterError):
    """An invalid request. The message is one line that says what is wrong and what to do."""

    default_code = Code.INVALID
