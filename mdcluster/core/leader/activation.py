"""Conditions under which the activation of an exclusive array must wait."""

from mdcluster.core.env import Env
from mdcluster.core.membership import Membership
from mdcluster.core.model import ArrayState, Change, Life
from mdcluster.core.rules.exclusive import is_activation


def activation_wait(env: Env, membership: Membership, state: object, change: Change) -> str:
    """Return why an activation can be neither granted nor refused yet, or ''."""
    if not (is_activation(change, state) and isinstance(state, ArrayState) and change.node):
        return ""
    for life in state.running:
        if not _is_responsive(env, membership, life):
            name = env.name_of(life.node)
            return f"{state.name} is active on {name}; waiting until that node answers or is fenced"
    joiner = membership.lives.get(change.node)
    if (
        state.running
        and change.node in membership.up
        and joiner
        and not membership.answered(joiner)
    ):
        return f"waiting for an answer from {env.name_of(change.node)}"
    return ""


def _is_responsive(env: Env, membership: Membership, life: Life) -> bool:
    """Return whether the node answered within two heartbeats.

    This is stricter than the failure detector, so an early failover waits and is not refused.
    """
    if life == env.me:
        return True
    connected = life.node in membership.up and membership.lives.get(life.node) == life
    if not (connected and membership.answered(life) and membership.alive(life.node)):
        return False
    silent_ms = env.now_ms - membership.peers[life.node].last_ack_ms
    return life not in membership.fenced and silent_ms <= 2 * env.timing.heartbeat_ms
