"""The tie-break for a cut storage link between two sites whose hosts are still connected.

Each site then proposes to fail the other's members. The writer's site wins.
I/O at the other site waits until the link returns.
"""

from collections.abc import Callable, Collection

from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ArrayId, DeviceId, Incarnation
from mdcluster.core.rules.geometry import mirror_sets
from mdcluster.core.writer.commit.rounds import Round, Rounds

LostMirrorsByNode = dict[Incarnation, frozenset[DeviceId]]
"""For each node that can reach only one copy of some data, the mirrors that it cannot reach."""


class SiteTieBreaker:
    def __init__(self, env: Env, rounds: Rounds, outages: dict[ArrayId, tuple[int, int]]) -> None:
        self._env = env
        self._rounds = rounds
        self._outages = outages

    def node_at_writer_site(self, incarnations: Collection[Incarnation]) -> Incarnation | None:
        """Return the writer if it is in `incarnations`, else any of them at its site, or None."""
        env = self._env
        if env.me in incarnations:
            return env.me
        site = env.site_of(env.me.node)
        return min((x for x in incarnations if site and env.site_of(x.node) == site), default=None)

    def find_nodes_needing_member(
        self,
        state: ArrayState,
        device: DeviceId,
        incarnations: set[Incarnation],
        done: Callable[[LostMirrorsByNode], None],
    ) -> None:
        """Find the nodes for which `device` is the last reachable copy, ignoring silent nodes."""
        groups = _mirrors(state, device)
        pending = set[DeviceId]().union(*groups)
        lacks: dict[Incarnation, set[DeviceId]] = {x: set() for x in incarnations}

        def probed(mirror: DeviceId, round_: Round) -> None:
            for incarnation, reply in round_.replies.items():
                if reply.problem:
                    lacks[incarnation].add(mirror)
            pending.discard(mirror)
            if not pending:
                lost = {x: [group for group in groups if group <= lacks[x]] for x in incarnations}
                done({x: frozenset().union(*found) for x, found in lost.items() if found})

        for mirror in sorted(pending):
            on_done = lambda replies, _, m=mirror: probed(m, replies)  # noqa: E731
            self._rounds.probe(state.uuid, mirror, incarnations, on_done)

    def note_outage(self, array: ArrayId) -> int:
        """Record that the writer's site has lost a mirror. Return the outage's length in ms."""
        now_ms, timing = self._env.now_ms, self._env.timing
        gap_ms = 2 * timing.retry_max_ms
        for over in [a for a, (_, seen_ms) in self._outages.items() if now_ms - seen_ms > gap_ms]:
            del self._outages[over]
        since_ms, _ = self._outages.get(array, (now_ms, now_ms))
        self._outages[array] = since_ms, now_ms
        return now_ms - since_ms

    def clear_outage(self, array: ArrayId) -> None:
        self._outages.pop(array, None)


def _mirrors(state: ArrayState, device: DeviceId) -> list[frozenset[DeviceId]]:
    """Return, for each part of the member's data, the other in-sync members that have it."""
    role = next(m.role for m in state.in_sync if m.device == device)
    sets = mirror_sets(state.level, state.layout, state.raid_disks)
    others = [m for m in state.in_sync if m.device != device]
    return [frozenset(m.device for m in others if m.role in one) for one in sets if role in one]
