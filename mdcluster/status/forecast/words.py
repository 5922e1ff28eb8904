"""The names of losses, and the cause and cure of each bad outcome."""

from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from mdcluster.control.forecast import first_few, if_any_fails
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.rules.forecast.facts import Flaw, Provider, Remedy, Situation, difference_of
from mdcluster.core.rules.forecast.outcomes import (
    Loss,
    LossKind,
    Obstacle,
    Outcome,
    OutcomeCause,
    Verdict,
)
from mdcluster.core.view import NodeView
from mdcluster.status.remembered import clearing_cure

_LOSS_LABELS: Final = {
    LossKind.HOST: "host {}",
    LossKind.DISK: "disk {}",
    LossKind.SITE: "site {}",
    LossKind.SITE_DISKS: "disks of {}",
    LossKind.WITNESS: "the witness",
    LossKind.HOST_LINK: "network of {}",
    LossKind.HOST_CABLE: "cable of {}",
    LossKind.HOST_UPLINK: "network and disks of {}",
    LossKind.SITE_LINK: "link to {}",
}
_LOSS_SUBJECTS: Final = _LOSS_LABELS | {
    LossKind.SITE_DISKS: "the storage at {}",
    LossKind.HOST_LINK: "the network of {}",
    LossKind.HOST_CABLE: "the cable of {}",
    LossKind.HOST_UPLINK: "the uplink of {}",
    LossKind.SITE_LINK: "the link to {}",
}
"""The losses as subjects of "fails". The table uses the shorter labels."""
_FLAW_TEXTS: Final = {
    Flaw.UNREACHABLE: ("{node} cannot read {disks}", "you map {it} to {node}, or repair the path"),
    Flaw.TWIN: ("{node} sees a clone beside {disks}", "you unmap or import the clone"),
    Flaw.OLD_COPY: ("{node} sees a clone in place of {disks}", "you map the same LUNs to {node}"),
    Flaw.READ_ONLY: ("{node} cannot write to {disks}", "you map {it} to {node} as writable"),
    Flaw.UNRESERVABLE: ("{node} cannot reserve {disks}", "that is fixed; see mdcadm --doctor"),
}


@dataclass(slots=True)
class ForecastFinding:
    """One cause of bad outcomes in a forecast, with all the losses (such as the failure of a host
    or a link), arrays and disks that it concerns."""

    cause: OutcomeCause
    stops: bool
    losses: dict[Loss, None] = field(default_factory=dict)
    arrays: dict[ArrayId, None] = field(default_factory=dict)
    devices: dict[DeviceId, None] = field(default_factory=dict)


class Words:
    """Puts a forecast for `situation` into words. It names the arrays, the disks and the losses
    (such as the failure of a host or a link), and explains the bad outcomes.

    `paths` has the members' paths on this node.
    """

    def __init__(self, situation: Situation, view: NodeView, paths: Mapping[DeviceId, str]) -> None:
        self._situation, self._view, self._paths = situation, view, paths
        self._defects = {
            (name, defect.device): defect
            for name, facts in situation.facts.items()
            for defect in facts.members
        }

    def array(self, uuid: ArrayId) -> str:
        return self._situation.arrays[uuid].name

    def disk(self, device: str) -> str:
        return self._paths.get(DeviceId(device), device)

    def loss(
        self, kind: LossKind, names: Sequence[str], labels: Mapping[LossKind, str] = _LOSS_LABELS
    ) -> str:
        shown = [*map(self.disk, names)] if kind is LossKind.DISK else names
        return labels[kind].format(first_few(shown, "or", 2 if kind is LossKind.DISK else 3))

    def losses(self, losses: Iterable[Loss]) -> list[str]:
        by_kind: dict[LossKind, list[str]] = {}
        for loss in losses:
            by_kind.setdefault(loss.kind, []).append(loss.name)
        return [self.loss(kind, names, _LOSS_SUBJECTS) for kind, names in by_kind.items()]

    def key(self, cause: OutcomeCause) -> Hashable:
        """Return a key for grouping causes. Causes with equal keys share one explanation."""
        if cause.by_hand:
            return cause.obstacle, self.key(cause.by_hand)
        if cause.obstacle in (Obstacle.NO_FAILOVER, Obstacle.OLD_FACTS) or _is_lack_of_method(
            cause
        ):
            return cause.obstacle
        if cause.obstacle is Obstacle.UNUSABLE_COPY:
            defect = self._defects.get((cause.nodes[0], cause.devices[0]))
            return cause.obstacle, cause.nodes, defect and defect.flaw
        return cause.obstacle, cause.nodes, "" if cause.devices else cause.detail

    def findings(
        self, results: Iterable[tuple[Loss, ArrayId, Outcome]]
    ) -> dict[Hashable, ForecastFinding]:
        """Group the outcomes by the `key` of their cause.
        If a cause stops any array, its finding lists only the losses and arrays with a stop."""
        found: dict[Hashable, ForecastFinding] = {}
        for loss, array, outcome in results:
            if (cause := outcome.cause) is None:
                continue
            finding, stops = found.get(key := self.key(cause)), outcome.verdict is Verdict.STOPS
            if finding is None or (stops and not finding.stops):
                finding = found[key] = ForecastFinding(cause, stops)
            finding.devices |= dict.fromkeys((cause.by_hand or cause).devices)
            if finding.stops and not stops:
                continue
            if cause.obstacle is Obstacle.OLD_FACTS:
                nodes = tuple(sorted({*finding.cause.nodes, *cause.nodes}))
                finding.cause = replace(cause, nodes=nodes)
            finding.losses[loss] = finding.arrays[array] = None
        return found

    def consequence(self, finding: ForecastFinding) -> str:
        """Return a clause such as "if host a fails, data stops"."""
        arrays = first_few([*map(self.array, finding.arrays)])
        verb, rest = ("stop", "") if finding.stops else ("lose", " a copy needlessly")
        if finding.cause.obstacle is Obstacle.UNRECORDED and not finding.stops:
            verb, rest = "move", " only in part"
        elif finding.cause.obstacle is Obstacle.NO_ROOM:
            verb, rest = "lose", " guests"
        ending = "s" if len(finding.arrays) == 1 else ""
        return f"{if_any_fails(self.losses(finding.losses))}, {arrays} {verb}{ending}{rest}"

    def explain(self, finding: ForecastFinding) -> tuple[str, str]:
        """Return two texts: the reason for the finding's bad outcomes, and the cure, worded to
        complete "this ends when ..."."""
        cause = finding.cause
        if cause.by_hand:
            reason, ends = self.explain(replace(finding, cause=cause.by_hand))
            return f"the array has no failover, and could not be moved by hand: {reason}", ends
        if cause.was_seen:
            return _seen_failure(cause, self.array(next(iter(finding.arrays))))
        if cause.obstacle is Obstacle.UNUSABLE_COPY:
            return self._unusable_copy(cause.nodes[0], [*finding.devices])
        if cause.obstacle is Obstacle.OLD_FACTS:
            return self._old_facts(cause.nodes)
        if cause.obstacle is Obstacle.NO_FENCE:
            return self._no_fence(cause, [*finding.devices])
        if cause.obstacle is Obstacle.UNRECORDED:
            return self._unrecorded(cause, next(iter(finding.arrays)))
        return _explain(cause, self.array(next(iter(finding.arrays))))

    def _unrecorded(self, cause: OutcomeCause, array: ArrayId) -> tuple[str, str]:
        failover = failover_of(self._situation.cluster, array)
        difference = failover and difference_of(self._situation, failover)
        reason = f"the failover differs from its record on {cause.nodes[0]}: {cause.detail}"
        if not (failover and difference) or difference.remedy is Remedy.BY_HAND:
            return reason, "that is done"
        arrays = (
            (*failover.arrays[1:], *difference.missing_arrays) if difference.missing_arrays else ()
        )
        listed = (f"--with-array={self.array(one)}" for one in arrays)
        cure = mdcadm("--failover", self.array(failover.key), "--mount=auto", *listed)
        return reason, Hint("you run ", cure)

    def _unusable_copy(self, node: str, devices: list[DeviceId]) -> tuple[str, str]:
        defect = self._defects.get((node, devices[0]))
        reason, ends = _FLAW_TEXTS[defect.flaw if defect else Flaw.UNREACHABLE]
        disks, it = first_few([*map(self.disk, devices)]), "it" if len(devices) == 1 else "them"
        detail = f" ({defect.detail})" if defect and defect.detail else ""
        return reason.format(node=node, disks=disks) + detail, ends.format(node=node, it=it)

    def _old_facts(self, nodes: tuple[str, ...]) -> tuple[str, str]:
        reason = f"the checks of {first_few(nodes)} have no recent result"
        return reason, "those checks finish; if this lasts, see mdcadm --doctor"

    def _no_fence(self, cause: OutcomeCause, devices: list[DeviceId]) -> tuple[str, str]:
        if _is_lack_of_method(cause):
            facts = self._situation.facts.get(writer := cause.nodes[0])
            return _lack_of_method(writer, {x.provider for x in facts.fencing} if facts else set())
        where = f" on {first_few([*map(self.disk, devices)])}" if devices else ""
        detail = f": {cause.detail}" if cause.detail else ""
        reason = f"{cause.nodes[0]} could not fence {cause.nodes[-1]}{where}{detail}"
        return reason, "that is fixed; see mdcadm --doctor"


def no_quorum(cause: OutcomeCause) -> str:
    """Return why the remaining nodes would have no quorum."""
    if cause.obstacle is not Obstacle.NO_QUORUM:
        return _explain(cause, "")[0]
    if not cause.nodes:
        return "too few voters would be left"
    return f"{first_few(cause.nodes)} {'are' if cause.nodes[1:] else 'is'} down"


def _seen_failure(cause: OutcomeCause, array: str) -> tuple[str, str]:
    node = cause.nodes[-1]
    if cause.obstacle is Obstacle.NO_FENCE:
        reason, proof = f"the last attempt to fence {node}", mdcadm("--fence-drill", node)
    else:
        reason, proof = f"the last start on {node}", mdcadm("--failover-move", array, node)
    clear = clearing_cure(node)
    ends = Hint("you fix that, and then either try it with ", proof, " or run ", clear)
    return f"{reason} has failed: {cause.detail}", ends


def _is_lack_of_method(cause: OutcomeCause) -> bool:
    is_unexplained = not (cause.detail or cause.devices or cause.was_seen)
    return cause.obstacle is Obstacle.NO_FENCE and is_unexplained


def _lack_of_method(writer: str, providers: set[Provider]) -> tuple[str, str]:
    """Return why none of the next writer's fencing methods works after the loss, and the cure."""
    add_any = "you set up reservations, a fence agent or a watchdog in [fence]"
    add_local = "you set up reservations or a watchdog in [fence]"
    if not providers:
        return f"{writer} has no automatic fencing method", add_any
    if providers == {Provider.PROCESS}:
        reason = "a cut-off node would keep running, and is fenced only when its daemon exits"
        return reason, add_local
    if providers <= {Provider.AGENT, Provider.PROCESS}:
        return "the fence agent could not reach a site that is lost or cut off", add_local
    return "no configured fencing method would work", "you set up another method in [fence]"


def _explain(cause: OutcomeCause, array: str) -> tuple[str, str]:
    nodes, fixed = first_few(cause.nodes), "that is fixed"
    widen = Hint("you make every voter a candidate: ", mdcadm("--failover", array, "--candidates="))
    undrain = Hint("you run ", mdcadm("--undrain", *cause.nodes[:1]))
    resume = Hint("you run ", mdcadm("--failover-resume", array))
    texts = {
        Obstacle.NO_QUORUM: ("no quorum would be left", "you add a witness or a voter elsewhere"),
        Obstacle.NO_WITNESS: (f"{nodes} would need the witness: {cause.detail}", fixed),
        Obstacle.NO_JOURNAL: (f"{nodes} cannot write its journal: {cause.detail}", fixed),
        Obstacle.NO_LINK: (
            f"{nodes} cannot reach each other, so they could elect no writer",
            "you repair the network or the firewall between them",
        ),
        Obstacle.NO_COPY: (
            "the last copy of some data would be lost",
            "another disk, at another site if there are two, has a copy in sync",
        ),
        Obstacle.NO_FAILOVER: (
            "nothing would start the array on another node",
            "another node runs it, or you set up --failover",
        ),
        Obstacle.NO_CANDIDATE: ("the failover has no candidate that would be left", widen),
        Obstacle.NOT_A_VOTER: (f"the candidate {nodes} was renamed or removed", widen),
        Obstacle.UNFIT: (f"{nodes} could not run the services: {cause.detail}", fixed),
        Obstacle.NO_ROOM: (
            f"no host would have the memory for {cause.detail}",
            "you add memory or a candidate, or make guests smaller",
        ),
        Obstacle.DRAINED: (f"{nodes} {'are' if cause.nodes[1:] else 'is'} drained", undrain),
        Obstacle.SUSPENDED: ("the failover is suspended", resume),
    }
    if nodes and cause.obstacle in (Obstacle.NO_QUORUM, Obstacle.NO_CANDIDATE):
        return f"{texts[cause.obstacle][0]}, with {nodes} down", f"you bring {nodes} back"
    return texts[cause.obstacle]
