"""Errors of the control socket's client and server."""

from mdcluster.core.model.reasons import Code
from mdcluster.errors import MdclusterError


class ControlError(MdclusterError):
    """Base class for failures of communication with the local daemon."""


class ProtocolError(ControlError):
    """A line violates the control protocol. The text names the field and the expected value."""

    default_code = Code.BAD_REQUEST


class NoDaemonError(ControlError):
    """No daemon listens on the control socket, or this user may not connect to it."""


class ConnectionLostError(ControlError):
    """The connection was closed or timed out before the final reply."""


class DaemonSilentError(ConnectionLostError):
    """The connection is open, but the daemon sends nothing: it is frozen or overloaded."""


class SocketInUseError(ControlError):
    """Another daemon owns the control socket, or the socket cannot be created at its path."""
