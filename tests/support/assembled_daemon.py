"""A whole daemon inside the test process, with every optional part that needs no kernel."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from unittest.mock import Mock, patch

from blinker import Signal

from mdcluster.config.clusterips import find_own_line, load_cluster_file
from mdcluster.config.settings import parse_settings
from mdcluster.control.client import Client
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.core.events import ChangeRequested
from mdcluster.daemon.live_config import DaemonConfig
from mdcluster.daemon.service import Service
from mdcluster.host.sdnotify import SystemdNotifier
from mdcluster.md.kernel.driver.driver import KernelDriver
from mdcluster.md.kernel.linux.dm import DmError
from mdcluster.md.kernel.selftest.record import SelfTestRecord
from tests.cluster.support.ports import free_ports
from tests.nbd_client import NbdClient
from tests.timings import TIMEOUT_S
from tests.unit.conventions.syntax import sources
from tests.unit.md.driver_suite import wait_until
from tests.unit.members.kit import create_request, image

DRIVERS = ("embedded", "kernel")

_SETTINGS = """
[paths]
state_dir = '{base}/state'
run_dir = '{base}/run'
lock_dir = '{base}/lock'
nbd_dir = '{base}/nbd'
[driver]
kind = '{driver}'
members = ['{base}/*.img']
[metrics]
listen = '127.0.0.1:{port}'
[quorum]
disk = '{base}/witness'
[fence]
{reservations}
[fence.agent]
command = '{base}/agent'
[fence.agent.nodes.a]
plug = '1'
"""


def daemon_source() -> dict[str, str]:
    """Return the text of each module that may run in the daemon, by its path."""
    return {path: text for path, text in sources().items() if not path.startswith("tools/")}


@dataclass
class Daemon:
    service: Service
    running: asyncio.Task[BaseException | None]  # The result is the fault that stopped the node.
    base: Path

    async def status(self) -> ClusterStatus:
        def ask() -> ClusterStatus:
            with Client(str(self.base / "run/control.sock")) as client:
                return client.query(Verb.STATUS, NoArgs(), ClusterStatus)

        return await asyncio.to_thread(ask)

    async def write_to_new_array(self) -> None:
        core, replies = self.service._core, []
        change = create_request(image(self.base, "0.img"), image(self.base, "1.img"), clean=True)
        core.runtime.submit(ChangeRequested("create", change), replies.append)
        await wait_until(lambda: any(reply.state != "waiting" for reply in replies))
        assert replies[-1].state == "done", replies
        await wait_until((socket := self.base / "nbd/data.sock").exists)
        client = await NbdClient.connect(socket)
        await client.write(0, bytes(4096))
        await client.close()


def _config(base: Path, driver: str) -> DaemonConfig:
    own, spectator, metrics = free_ports(3)
    clusterips, agent = base / "clusterips", base / "agent"
    clusterips.write_text(f"127.0.0.1:{own} a\n127.0.0.1:{spectator} b spectator\n")
    agent.write_text("#!/bin/sh\nexit 0\n")
    agent.chmod(0o700)
    reservations = f"reservations = ['{base}/*.img']" if driver == "kernel" else ""
    text = _SETTINGS.format(base=base, driver=driver, port=metrics, reservations=reservations)
    settings, file = parse_settings(text), load_cluster_file(clusterips)
    return DaemonConfig(settings, clusterips, file, find_own_line(file, "a", ()), lambda: settings)


def _stand_ins(base: Path) -> dict[str, object]:
    """Return what keeps the daemon away from this host's devices, and from later tests."""
    (base / "sys/block").mkdir(parents=True)
    return {
        "md.open.KernelDriver": partial(KernelDriver, sysfs_root=base / "sys"),
        "daemon.monitors.kernel_fitness.KernelFitness._examine": lambda _: SelfTestRecord("", None),
        "md.kernel.driver.arrays.remove_unused_gates": lambda: None,
        "host.helper._helpers": [],
        "md.kernel.linux.dm.open_control": Mock(side_effect=DmError("control", OSError())),
        "daemon.monitors.fail_fast.limit_queueing": lambda *_: None,
        "daemon.monitors.cpu_demand.SMALL_HOST_CPUS": 1 << 20,
        "daemon.metrics.notifications": (events := Signal()),
        "runtime.observe.notifications": events,
    }


@asynccontextmanager
async def assembled_daemon(base: Path, driver: str) -> AsyncIterator[Daemon]:
    """Run a single voter until it is the writer and has opened its witness.

    With the embedded driver, it has an array.
    """
    base.mkdir()
    with ExitStack() as patches:
        for name, stand_in in _stand_ins(base).items():
            patches.enter_context(patch(f"mdcluster.{name}", stand_in))
        notifier, states = SystemdNotifier(), []
        notifier.notify, notifier.watchdog_timeout_s = lambda *new: states.extend(new), 30.0
        service = Service(_config(base, driver), notifier)
        daemon = Daemon(service, running := asyncio.create_task(service.run()), base)
        try:
            await wait_until(lambda: "READY=1" in states or running.done())
            assert not running.done(), running.result()
            await wait_until(lambda: service._core.node.election.ready)
            # The witness is opened at a later poll, once the cluster has its UUID.
            await wait_until(lambda: service._network.witnesses._clients)
            if driver == "embedded":
                await daemon.write_to_new_array()
            yield daemon
        finally:
            service.request_stop()
            await asyncio.wait_for(running, TIMEOUT_S)
