"""The target's check that it has the files and resources of moving guests, as they run now.

The guest area has what a guest boots with. A migration needs more, such as the CD in a drive. So
the target asks the source for each guest's running XML. `guests/moves/obstacles.py` has the
source's check.

A command asks for the check. So does the source before it sends, when the target has the volumes.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final
from xml.etree import ElementTree

from mdcluster.config.settings import Settings
from mdcluster.core.model.failover import Duty, Failover, Order, Services
from mdcluster.core.model.ids import NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.failover.guests import guest_names
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.rules.failover.places import places_by_name
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests.checks import memory
from mdcluster.failover.guests.libvirt.domain import Domain, parse_domain
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.processes import find_qemu
from mdcluster.failover.guests.moves import migratable, obstacles
from mdcluster.failover.model.guests import (
    GuestObstacle,
    GuestRequest,
    MoveCheck,
    MoveOutlook,
)
from mdcluster.failover.model.records import Assignment, Mailbox, Spec
from mdcluster.handlers.failover.guest_checks import Inspector
from mdcluster.runtime.calls import GUESTS_ARRIVAL, GUESTS_RUNNING_XML
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.scheduling.tasks import start_job
from mdcluster.scheduling.workers import Workers

log = logging.getLogger(__name__)

_STEP_TIMEOUT_MS: Final = 10_000
_CHECK_TIMEOUT_S: Final = 30.0


@dataclass
class _Sending:
    refusals: tuple[GuestObstacle, ...] | None = None


class Arrivals:
    def __init__(
        self,
        node: Node,
        calls: RemoteCalls,
        settings: Callable[[], Settings],
        spec_of: Callable[[Services], Spec],
        inspector: Inspector,
        on_checked: Callable[[], None],
    ) -> None:
        self._node, self._calls, self._settings = node, calls, settings
        self._spec_of, self._inspector, self._on_checked = spec_of, inspector, on_checked
        self._workers, self._mailbox = Workers(), Mailbox(settings().paths.run_dir)
        self._sendings: dict[str, _Sending] = {}  # by the failover's key
        calls.serve(GUESTS_RUNNING_XML, self._on_running_xml)
        calls.serve(GUESTS_ARRIVAL, self._on_arrival)

    # --- on the source ---------------------------------------------------------------------------

    def on_order(self, order: Order) -> None:
        if order.duty is not Duty.SEND or (order.share and order.share.is_cold):
            self._sendings.pop(order.group, None)
        elif order.group not in self._sendings:
            self._sendings[order.group] = sending = _Sending()
            start_job("check of arriving guests", self._ask_target(order, sending))

    def with_refusals(self, key: str, assignment: Assignment) -> Assignment:
        sending = self._sendings.get(key)
        return assignment._replace(refusals=sending.refusals) if sending else assignment

    async def _ask_target(self, order: Order, sending: _Sending) -> None:
        """A silent target is no obstacle, since a migration that fails stops nothing."""
        failover, found = self._failover(order.group), list[GuestObstacle]()
        target = self._node.stable_state.cluster.voter_named(order.peer)
        if failover and target and target.node:
            guests = [x for x, place in places_by_name(failover).items() if place.is_moving]
            check = MoveCheck.of(failover, self._node.config.name, order.peer, guests)
            try:
                seen = await self._calls.call(target.node, GUESTS_ARRIVAL, check, _CHECK_TIMEOUT_S)
                found += (GuestObstacle(x, seen.obstacle) for x in guests if seen.obstacle)
                found += seen.guests
            except MdclusterError as error:
                log.warning("cannot check the guests on %s: %s", order.peer, error)
        sending.refusals = tuple(x._replace(text=f"on {order.peer}, {x.text}") for x in found)
        self._on_checked()

    # --- on the target ---------------------------------------------------------------------------

    async def _on_arrival(self, _: NodeId, check: MoveCheck) -> MoveOutlook:
        key, source = check.failover, self._node.stable_state.cluster.voter_named(check.source)
        if not ((failover := self._failover(key)) and source and source.node):
            return MoveOutlook()
        if self._settings().failover.start_program:
            return MoveOutlook(obstacles.PROGRAM_OBSTACLE)
        texts = []
        for guest in check.guests(failover):
            request, timeout_s = GuestRequest(key, guest), _STEP_TIMEOUT_MS / 1000
            texts.append(
                await self._calls.call(source.node, GUESTS_RUNNING_XML, request, timeout_s)
            )
        files, spec = self._files, self._spec_of(failover.config.services)

        def examine() -> MoveOutlook:
            domains, fitting = [parse_domain(one) for one in texts if one], list[Domain]()
            runs = (run for run in self._mailbox.report().runs if run.job.group == key)
            names = {one.name for one in domains}
            found = [one for run in runs for one in run.duty.refused if one.guest in names]
            for domain in domains:
                namesakes = self._inspector.namesakes(failover.key, [domain], is_holder=False)
                own = [*(x.text for x in namesakes), *obstacles.of_arrival(files, [domain], spec)]
                if lack := memory.shortfall(files, [*fitting, domain]):
                    own.append(f"{domain.name} does not fit: {lack}")
                found += (GuestObstacle(domain.name, text) for text in own)
                fitting += [] if own else [domain]
            return MoveOutlook(None, (*found,), (*_warnings(domains),))

        return await self._in_thread(key, examine)

    async def _on_running_xml(self, caller: NodeId, request: GuestRequest) -> str:
        failover, files = self._failover(request.failover), self._files
        if not self._node.stable_state.cluster.voter(caller):
            raise MdclusterError("guests migrate only between voters")
        if not (failover and request.guest in guest_names(failover)):
            return ""

        def read() -> str:
            domain = files.live_domain(request.guest) if find_qemu(files, request.guest) else None
            return _without_passwords(domain) if domain else ""

        return await self._in_thread(request.failover, read)

    def _failover(self, key: str) -> Failover | None:
        return failover_of(self._node.stable_state.cluster, key)

    @property
    def _files(self) -> LibvirtFiles:
        return LibvirtFiles(self._settings().failover.libvirt_root)

    async def _in_thread[T](self, key: str, work: Callable[[], T]) -> T:
        try:
            return await self._workers.run(f"the running guests of {key}", _STEP_TIMEOUT_MS, work)
        except OSError as error:
            raise MdclusterError(f"cannot read {error.filename}: {error.strerror}") from None


def _without_passwords(domain: Domain) -> str:
    """Return the XML without console passwords and disk cookies, to keep them on this host."""
    root = ElementTree.fromstring(domain.xml)
    for console in root.iterfind("devices/graphics"):
        console.attrib.pop("passwd", None)
    for cookies in root.iterfind("devices/disk//cookies"):
        cookies.clear()
    return ElementTree.tostring(root, "unicode")


def _warnings(domains: Sequence[Domain]) -> Iterator[str]:
    users: dict[str, dict[str, None]] = {}
    for domain in domains:
        for network in migratable.local_networks(domain):
            users.setdefault(network, {})[domain.name] = None
    for network, guests in users.items():
        cause = f"{network} ends at each host, so a migration cuts the connections of"
        yield f"{cause} {', '.join(guests)}; only a bridge keeps them"
