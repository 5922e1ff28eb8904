"""Diagnosis of failed ZeroMQ handshakes from the events of ZeroMQ's socket monitor."""

from typing import Final

import zmq

from mdcluster.mesh.refusals import MeshRefusal, RefusalReason

FAILURE_EVENTS: Final = (
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)


def explain_failure(event: int, value: int, *, keyed: bool) -> MeshRefusal | None:
    """Explain a failed handshake if keys caused it. `keyed` means that this node uses CURVE."""
    if event == zmq.EVENT_HANDSHAKE_FAILED_AUTH:
        text = "the peer refused us: this node's key is not in its clusterips, or is revoked"
        return MeshRefusal(RefusalReason.BY_PEER, text, RefusalReason.UNKNOWN_KEY)
    if event != zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL:
        return None
    if value == zmq.PROTOCOL_ERROR_ZMTP_CRYPTOGRAPHIC:
        return MeshRefusal(
            RefusalReason.WRONG_KEY, "the peer's clusterips has a different key for this node"
        )
    if value != zmq.PROTOCOL_ERROR_ZMTP_MECHANISM_MISMATCH:
        return None
    if keyed:
        return MeshRefusal(
            RefusalReason.PLAIN_TEXT, "the peer uses plain text, and this node requires keys"
        )
    return MeshRefusal(
        RefusalReason.PLAIN_TEXT, "the peer requires keys, and this node uses plain text"
    )


def explain_aborted_handshakes(*, keyed: bool) -> MeshRefusal:
    """Guess why a peer keeps aborting handshakes. libzmq gives the cause only to the server."""
    cause = (
        "it uses plain text, or a key other than the one in clusterips"
        if keyed
        else "it probably requires keys, and this node uses plain text"
    )
    return MeshRefusal(RefusalReason.HANDSHAKE, f"the peer aborts the handshake: {cause}")
