"""The target's check that it has the files and resources of a failover's guests, as they run now.

The guest area has what a guest boots with. A migration needs more, such as the CD in a drive. So
the target asks the owner for each guest's running XML. `guests/obstacles.py` has the owner's check.

The check runs for the command, and again before this host reports that it is ready to receive.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final
from xml.etree import ElementTree

from mdcluster.config.settings import Settings
from mdcluster.core.model.failover import Duty, Failover, Order, Services, ServiceStatus
from mdcluster.core.model.ids import NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.failover.guests import guest_names
from mdcluster.core.rules.failover.lifecycle import clipped, failover_of
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests import migratable, obstacles
from mdcluster.failover.guests.domain import Domain, parse_domain
from mdcluster.failover.guests.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.processes import find_qemu
from mdcluster.failover.model.guests import ArrivalOutlook, GuestRequest
from mdcluster.failover.model.records import Spec
from mdcluster.handlers.failover.guest_checks import Inspector
from mdcluster.runtime.calls import GUESTS_OUTLOOK, GUESTS_RUNNING_XML
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.scheduling.tasks import start_job
from mdcluster.scheduling.workers import Workers

log = logging.getLogger(__name__)

_STEP_TIMEOUT_MS: Final = 10_000


@dataclass
class _Reception:
    turn: int  # the first in which this host has the duty to receive
    has_begun: bool = False
    outlook: ArrivalOutlook | None = None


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
        self._workers = Workers()
        self._receptions: dict[str, _Reception] = {}  # by the failover's key
        calls.serve(GUESTS_RUNNING_XML, self._on_running_xml)
        calls.serve(GUESTS_OUTLOOK, self._on_outlook)

    # --- before the guests are sent --------------------------------------------------------------

    def on_order(self, order: Order) -> None:
        if order.duty is Duty.RECEIVE:
            self._receptions.setdefault(order.group, _Reception(order.turn))
        else:
            self._receptions.pop(order.group, None)

    def with_finding(self, status: ServiceStatus) -> ServiceStatus:
        """Return the agent's status, which confirms the duty to receive only after the check.

        The check begins once the agent is ready, since this host then has the guests' volumes.
        """
        reception = self._receptions.get(status.group)
        if reception is None or status.turn != reception.turn or status.duty_error:
            return status
        if not reception.has_begun:
            reception.has_begun = True
            start_job("check of arriving guests", self._check(status.group, reception))
        if reception.outlook is None:
            return replace(status, turn=status.turn - 1)
        if why := reception.outlook.obstacle:
            return replace(status, duty_error=clipped(f"on {self._node.config.name}, {why}"))
        return status

    async def _check(self, key: str, reception: _Reception) -> None:
        try:
            reception.outlook = await self._on_outlook(self._node.env.me.node, key)
        except MdclusterError as error:  # The owner's daemon may be too old for the question.
            log.warning("cannot check the arriving guests: %s", error)
            reception.outlook = ArrivalOutlook()
        self._on_checked()

    # --- the check -------------------------------------------------------------------------------

    async def _on_outlook(self, _: NodeId, key: str) -> ArrivalOutlook:
        failover = self._failover(key)
        if not (failover and failover.ownership):
            return ArrivalOutlook()
        owner, texts = failover.ownership.owner.node, []
        for guest in guest_names(failover):
            request, timeout_s = GuestRequest(key, guest), _STEP_TIMEOUT_MS / 1000
            texts.append(await self._calls.call(owner, GUESTS_RUNNING_XML, request, timeout_s))
        files, spec = self._files, self._spec_of(failover.config.services)

        def examine() -> ArrivalOutlook:
            domains = [parse_domain(one) for one in texts if one]
            namesakes = self._inspector.namesakes(failover.key, domains, is_holder=False)
            found = *(one.text for one in namesakes), *obstacles.of_arrival(files, domains, spec)
            return ArrivalOutlook(obstacles.summary(found), (*_warnings(domains),))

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
