"""Conditions under which the activation of an exclusive array must wait."""

from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import Change
from mdcluster.core.model.ids import ArrayId, Incarnation
from mdcluster.core.rules.exclusive import is_activation


def activation_wait(
    env: Env, detector: FailureDetector, state: object, change: Change
) -> str | None:
    if not (is_activation(change, state) and isinstance(state, ArrayState) and change.node):
        return None
    for incarnation in state.running:
        if not _is_responsive(env, detector, incarnation, state.uuid):
            name = env.name_of(incarnation.node)
            return f"{state.name} is active on {name}; waiting until that node answers or is fenced"
    joiner = detector.incarnations.get(change.node)
    if (
        state.running
        and change.node in detector.up
        and joiner
        and not detector.has_reported_on(joiner, state.uuid)
    ):
        return f"waiting for an answer from {env.name_of(change.node)}"
    return None


def _is_responsive(
    env: Env, detector: FailureDetector, incarnation: Incarnation, array: ArrayId
) -> bool:
    """Return whether the node answered within two heartbeats. If not, a failover waits for it."""
    if incarnation == env.me:
        return True
    answers = detector.has_reported_on(incarnation, array) and detector.alive(incarnation.node)
    if not answers or detector.is_silent(incarnation):
        return False
    silent_ms = env.now_ms - detector.peers[incarnation.node].last_ack_ms
    return silent_ms <= 2 * env.timing.heartbeat_ms
