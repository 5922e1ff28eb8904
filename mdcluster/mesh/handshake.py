"""Diagnosis of failed ZeroMQ handshakes from their monitor events."""

from typing import Final

import zmq

from mdcluster.mesh.refusals import Reason, Refusal

FAILED: Final = (
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)


def explain(event: int, value: int, *, keyed: bool) -> Refusal | None:
    """Return a refusal if the event shows a key problem. `keyed` means this node uses CURVE."""
    if event == zmq.EVENT_HANDSHAKE_FAILED_AUTH:
        text = "the peer refused us: this node's key is not in its clusterips, or is revoked"
        return Refusal(Reason.BY_PEER, text, Reason.UNKNOWN_KEY)
    if event != zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL:
        return None
    if value == zmq.PROTOCOL_ERROR_ZMTP_CRYPTOGRAPHIC:
        return Refusal(Reason.WRONG_KEY, "the peer's clusterips has a different key for this node")
    if value != zmq.PROTOCOL_ERROR_ZMTP_MECHANISM_MISMATCH:
        return None
    if keyed:
        return Refusal(Reason.PLAIN_TEXT, "the peer uses plain text, and this node requires keys")
    return Refusal(Reason.PLAIN_TEXT, "the peer requires keys, and this node uses plain text")


def aborted(*, keyed: bool) -> Refusal:
    """Guess why a listener keeps aborting handshakes. libzmq tells only the listener the cause."""
    cause = (
        "it uses plain text, or a key other than the one in clusterips"
        if keyed
        else "it probably requires keys, and this node uses plain text"
    )
    return Refusal(Reason.HANDSHAKE, f"the peer aborts the handshake: {cause}")
