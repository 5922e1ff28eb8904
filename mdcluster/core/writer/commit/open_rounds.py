"""The `OPEN` round of a start or a join, which also compares the nodes' views of the members."""

from collections.abc import Callable

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.copies import views
from mdcluster.core.writer.commit.rounds import OnRoundDone, Round, RoundReply, Rounds


def open_and_compare(
    rounds: Rounds,
    state: ArrayState,
    nodes: tuple[set[Incarnation], set[Incarnation]],
    name_of: Callable[[NodeId], str],
    done: OnRoundDone,
) -> None:
    """Have the first set of `nodes` open the members. If one finds an old copy, ask the second too.

    A node that is mapped to a clone counts as unable to run the array, so that neither `--run`,
    `--force` nor a degraded start fails the real member. A join never fails one."""
    starters, others = nodes
    devices = tuple(member.device for member in state.writable)

    def opened(round_: Round, why: Refusal | None) -> None:
        def compare(second: Round, _: Refusal | None) -> None:
            if second is not round_:
                rounds.abandon(second)
            seen = {x: dict(one.found) for x, one in (second.replies | round_.replies).items()}
            for x, (device, peer) in views.misplaced_nodes(seen, round_.on_members).items():
                if x in round_.replies:
                    cause = f"it sees an old copy of {device}, unlike {name_of(peer.node)}"
                    problem = f"{cause}; {views.REMAP_ADVICE}"
                    round_.replies[x] = RoundReply(problem, is_misplaced=True)
            done(round_, why)

        shown = (version for reply in round_.replies.values() for _, version in reply.found)
        if state.running or all(version >= round_.on_members for version in shown):
            done(round_, why)
        elif others:
            rounds.open_members(state.uuid, devices, others, compare, scan_only=True)
        else:
            compare(round_, None)

    rounds.open_members(state.uuid, devices, starters, opened)
