"""The error for a request that is refused before it becomes a proposal."""

from mdcluster.core.model.reasons import Code
from mdcluster.errors import MdclusterError


class RequestError(MdclusterError):
    """An invalid request. The message is one line that says what is wrong and what to do."""

    default_code = Code.INVALID
