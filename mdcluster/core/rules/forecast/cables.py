"""The losses of a host's network that do more than cut it off from the other hosts."""

from dataclasses import replace
from typing import Final

from mdcluster.core.model.failover import Unfitness
from mdcluster.core.rules.forecast.facts import FenceDefect, Provider, Situation
from mdcluster.core.rules.forecast.outcomes import Forecast, Loss, LossKind, Outcome

VARIANTS: Final = (LossKind.HOST_CABLE, LossKind.HOST_UPLINK)
_NO_LINK: Final = "its network link would be down"


def unplugged(situation: Situation, node: str) -> Situation:
    """Return the situation after the node's network cable has been pulled.

    The node loses its fence agent, an etcd witness, and the failover addresses on that cable. It
    may have other links to etcd and the power switches, but a forecast must not count on that.
    """
    if (facts := situation.facts.get(node)) is None:
        return situation
    witness = situation.cluster.witness
    loses_witness = witness is not None and witness.kind == "etcd"
    facts = replace(
        facts,
        fencing=tuple(
            replace(x, defects=(FenceDefect("", _NO_LINK),)) if x.provider is Provider.AGENT else x
            for x in facts.fencing
        ),
        witness_problem=facts.witness_problem or (_NO_LINK if loses_witness else ""),
        unfit=(*facts.unfit, *(Unfitness(failover, _NO_LINK) for failover in facts.on_cable)),
    )
    return replace(situation, facts={**situation.facts, node: facts})


def without_repeats(table: Forecast) -> Forecast:
    """Drop the row for the loss of a host's cable or uplink if it only repeats the `HOST_LINK` row,
    in which that host loses just its contact with the other hosts.

    Rows are compared by their verdicts, nodes and copies.
    """

    def gist(outcome: Outcome) -> object:
        return outcome.verdict, outcome.nodes, outcome.copies

    def is_repeat(loss: Loss) -> bool:
        plain = table.get(Loss(LossKind.HOST_LINK, loss.name), {})
        return all(x in plain and gist(plain[x]) == gist(one) for x, one in table[loss].items())

    return {x: row for x, row in table.items() if not (x.kind in VARIANTS and is_repeat(x))}
