"""NBD export of an array that is active on one node at a time: where the client is connected.

md can suspend a write indefinitely, so no client timeout makes a retry on another node safe: the
first attempt could later overwrite newer data. The array is therefore activated for each connection
and deactivated afterwards. Deactivation fails while a write is pending, and no other node can
activate the array until this node has deactivated it or has been fenced.
"""

import select
import socket
import time
from collections.abc import Callable
from contextlib import closing

from mdcluster.config.address import Address
from mdcluster.control.arrays import ArrayDetail
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.errors import ControlError, NoDaemonError
from mdcluster.control.protocol import Reply
from mdcluster.control.status import ClusterStatus, NodeRole
from mdcluster.control.verbs import ActivateArgs, ExclusiveArgs, Verb
from mdcluster.errors import MdclusterError
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.tools import queries
from mdcluster.tools.commands.changes import new_proposal_id
from mdcluster.tools.commands.readiness import local_device
from mdcluster.tools.serve import qemu
from mdcluster.tools.serve.device import PinnedDevice
from mdcluster.tools.serve.relay import Relay, listen

POLL_S = 0.5
MIN_RENEWAL_INTERVAL_S = 0.1
RETRY_S = 1.5
"""How long the port stays closed after an error: long enough for QEMU to try another node."""
DEACTIVATE_TIMEOUT_S = 60
LEASE_GRACE_MS = 5000
"""How long a connection survives without an I/O lease. This is enough for an election."""


def check_servable(array: ArrayDetail, status: ClusterStatus) -> None:
    if status.role is NodeRole.SPECTATOR:
        raise MdclusterError(f"cannot serve {array.name} on a spectator; use another node")
    if not array.exclusive:
        raise MdclusterError(
            f"cannot serve {array.name}: it is not exclusive, so a delayed write on one node could "
            f"overwrite newer data; run mdcadm --exclusive {array.name}"
        )


class Export:
    """Serves one array over NBD. Its port is closed while it cannot, so clients try other nodes."""

    def __init__(
        self,
        array_uuid: str,
        daemon: Client,
        address: Address,
        *,
        tls_options: list[str],
        degraded_wait_ms: int,
        report_status: Callable[[str, str], None],
    ) -> None:
        self._array_uuid = array_uuid
        self._daemon = daemon
        self._address = address
        self._tls_options = tls_options
        self._degraded_wait_ms = degraded_wait_ms
        self._report_status = report_status
        self._listener: socket.socket | None = None
        self._lease_until_ms = 0
        self._activated = False  # True if the array is, or may be, activated on this node
        self._degraded_since_ms: int | None = None

    def run(self) -> None:
        """Serve clients until an exception such as KeyboardInterrupt, then deactivate the array."""
        try:
            while True:
                try:
                    self._poll_and_serve()
                except (ControlError, qemu.StartError) as error:  # The daemon may be stopping.
                    self._close_port_and_wait(str(error), RETRY_S)
        finally:
            self._stop_listening()
            self._daemon.close()  # An interrupted request may have left its reply unread.
            self._deactivate_on_exit()

    def _deactivate_on_exit(self) -> None:
        """Deactivate the array before exiting, or no other node could activate it."""
        deadline_s = time.monotonic() + DEACTIVATE_TIMEOUT_S
        while self._activated:
            try:
                self._deactivate()
            except ControlError as error:
                if isinstance(error, NoDaemonError) or time.monotonic() > deadline_s:
                    raise MdclusterError(
                        f"the array may still be active on this node: {error}; "
                        "run mdcadm --deactivate so that another node can serve it"
                    ) from None
                self._close_port_and_wait(str(error), RETRY_S)

    def _poll_and_serve(self) -> None:
        status = self._renew_lease()
        if status.io_lease_ms_left == 0:
            self._close_port_and_wait("this node has no I/O lease; see mdcadm --why")
            return
        array = queries.detail(self._daemon, self._array_uuid)
        self._activated &= array.exclusive
        check_servable(array, status)
        if self._activated or local_device(array):
            self._deactivate()
        elif array.running:
            self._degraded_since_ms = None
            self._close_port_and_wait(f"active on {', '.join(array.running)}")
        else:
            self._listener = listener = self._listener or listen(self._address)
            self._report_status("listening", "waiting for a client")
            if select.select([listener], [], [], POLL_S)[0]:
                self._activate()
                self._serve(listener)

    def _serve(self, listener: socket.socket) -> None:
        array = queries.detail(self._daemon, self._array_uuid)
        device = local_device(array)
        if not (device and array.exclusive and len(array.running) == 1):
            raise ControlError("the array was changed during its activation")
        try:
            pinned = PinnedDevice(device)
        except FileNotFoundError:
            raise ControlError("the array was stopped during its activation") from None
        with closing(pinned):
            try:
                client, peer = listener.accept()
            except BlockingIOError, ConnectionError:
                return
            image = qemu.image_options(array.name, pinned.device, readonly=array.readonly)
            with (
                client,
                qemu.start_server([*self._tls_options, *image], fds=pinned.fds) as server,
                closing(Relay(client, server)) as relay,
            ):
                self._supervise_connection(
                    relay, pinned, f"client {peer[0]}", embedded=bool(array.nbd_uri)
                )

    def _supervise_connection(
        self, relay: Relay, pinned: PinnedDevice, client: str, *, embedded: bool
    ) -> None:
        while not relay.ended.is_set() and pinned.is_current():
            try:
                status = self._renew_lease()
                if status.io_lease_ms_left and not local_device(
                    queries.detail(self._daemon, self._array_uuid)
                ):
                    return
                relay.lease_until_ms = self._lease_until_ms
            except ControlError:
                if embedded:  # Unlike a kernel array, an embedded array stops with its daemon.
                    raise
            left_ms = self._lease_until_ms - boottime_ms()
            if left_ms < -LEASE_GRACE_MS:
                raise ControlError(f"disconnected {client}: this node has no I/O lease")
            if left_ms > 0:
                self._report_status("serving", client)
            else:
                self._report_status("paused", "this node has no I/O lease")
            relay.ended.wait(max(left_ms / 3000, MIN_RENEWAL_INTERVAL_S))

    def _activate(self) -> None:
        def activate(*, degraded: bool, dry_run: bool = False) -> None:
            args = ActivateArgs(new_proposal_id(), self._array_uuid, run=degraded)
            self._daemon.call(Verb.ACTIVATE, args, self._report_waiting, dry_run=dry_run)

        since_ms, self._degraded_since_ms = self._degraded_since_ms, None
        waited = since_ms is not None and boottime_ms() - since_ms >= self._degraded_wait_ms
        self._activated = True
        try:
            activate(degraded=waited)
        except RefusedError:
            # This dry run raises unless a degraded start would work, and so skips the timer below.
            activate(degraded=True, dry_run=True)
            self._degraded_since_ms = since_ms or boottime_ms()
            raise

    def _deactivate(self) -> None:
        self._daemon.call(
            Verb.DEACTIVATE,
            ExclusiveArgs(new_proposal_id(), self._array_uuid),
            self._report_waiting,
        )
        self._activated = False

    def _report_waiting(self, reply: Reply) -> None:
        if reply.text and boottime_ms() > self._lease_until_ms:  # Brief waits are not reported.
            self._report_status("waiting", reply.text)

    def _renew_lease(self) -> ClusterStatus:
        sent_ms = boottime_ms()  # Read the clock first, so a late reply cannot extend the lease.
        status = queries.status(self._daemon)
        if status.io_lease_ms_left:
            self._lease_until_ms = sent_ms + status.io_lease_ms_left
        else:
            self._lease_until_ms = min(self._lease_until_ms, sent_ms)
        return status

    def _close_port_and_wait(self, reason: str, wait_s: float = POLL_S) -> None:
        self._stop_listening()
        self._report_status("standby", reason)
        time.sleep(wait_s)

    def _stop_listening(self) -> None:
        if self._listener is not None:
            self._listener.close()
            self._listener = None
