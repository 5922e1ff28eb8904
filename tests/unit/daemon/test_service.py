"""The daemon's start, reload and stop, run inside the test process to control their timing."""

import asyncio
import socket
import threading
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from blinker import Signal

from mdcluster.config.clusterips import find_own_line, load_cluster_file, parse_cluster_file
from mdcluster.config.errors import ConfigError, StateInUseError
from mdcluster.config.fencing import AgentSettings, FenceSettings
from mdcluster.config.identity import StateLock
from mdcluster.config.settings import DriverSettings, Paths, Settings
from mdcluster.daemon import service, startup
from mdcluster.daemon.live_config import DaemonConfig
from mdcluster.daemon.peers import Peers, renamed_or_moved_peers
from mdcluster.daemon.service import Service
from mdcluster.host.sdnotify import SystemdNotifier
from mdcluster.md.embedded.driver import EmbeddedDriver
from mdcluster.md.open import OpenedDriver
from mdcluster.md.results import DriverError
from mdcluster.mesh.errors import MeshError
from mdcluster.mesh.mesh import Mesh
from mdcluster.mesh.roster import LinkState, PeerSpec
from mdcluster.metadata.device import DeviceWriter
from mdcluster.runtime import effect_queue, observe
from mdcluster.runtime.journal.store import Record, Store
from mdcluster.runtime.loop import Runtime
from tests.cluster.support.harness import free_ports
from tests.support.md_builders import make_embedded_driver
from tests.unit.limits import LIMIT_S
from tests.unit.mesh.kit import hello


@pytest.fixture(autouse=True)
def isolated_event_signal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give each test its own event signal, because a daemon never unsubscribes from the signal."""
    monkeypatch.setattr(observe, "notifications", Signal())


class HangingDisk:
    """A hung journal disk. Appends from background threads block until `may_finish` is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.write_started, self.may_finish = threading.Event(), threading.Event()
        self.thread: threading.Thread | None = None
        append = Store.append

        def hang(store: Store, records: Sequence[Record]) -> None:
            if threading.current_thread() is not threading.main_thread():
                self.thread = threading.current_thread()
                self.write_started.set()
                assert self.may_finish.wait(LIMIT_S)
            append(store, records)

        monkeypatch.setattr(Store, "append", hang)


def single_node_config(base: Path) -> DaemonConfig:
    """Configure a cluster of one node, with all its files and directories below `base`."""
    clusterips = base / "clusterips"
    clusterips.write_text(f"127.0.0.1:{free_ports(1)[0]} a\n")
    file = load_cluster_file(clusterips)
    paths = Paths(base / "state", base / "run", base / "lock", base / "nbd")
    settings = Settings(paths=paths, driver=DriverSettings(members=(str(base / "images"),)))
    return DaemonConfig(settings, clusterips, file, find_own_line(file, "a", ()), lambda: settings)


async def test_the_state_directory_stays_locked_while_a_write_hangs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The hung write could still reach the journal after the next daemon has opened it."""
    monkeypatch.setattr(service, "STOP_DEADLINE_S", 0.0)
    monkeypatch.setattr(effect_queue, "CLOSE_TIMEOUT_S", 0.0)
    disk, daemon = (
        HangingDisk(monkeypatch),
        Service(single_node_config(tmp_path), SystemdNotifier()),
    )
    running = asyncio.create_task(daemon.run())
    assert await asyncio.to_thread(disk.write_started.wait, LIMIT_S)
    daemon.request_stop()
    await asyncio.wait_for(running, LIMIT_S)
    with pytest.raises(StateInUseError):
        StateLock.acquire(tmp_path / "state")
    disk.may_finish.set()
    assert disk.thread is not None
    await asyncio.to_thread(disk.thread.join, LIMIT_S)
    assert Store.open(tmp_path / "state", fresh=False).contents.hard_state.term == 1


async def test_the_state_directory_stays_locked_while_a_copy_hangs(tmp_path):
    """The next daemon would let hosts write to the range, before the old data lands on it."""
    (image := tmp_path / "member").write_bytes(bytes(4096))
    daemon, hold = Service(single_node_config(tmp_path), SystemdNotifier()), threading.Barrier(2)
    with DeviceWriter(str(image), lambda: [hold.wait(LIMIT_S) for _ in range(2)]) as writer:
        copy = asyncio.create_task(asyncio.to_thread(writer.write_sectors, 0, bytes(4096)))
        await asyncio.to_thread(hold.wait, LIMIT_S)
        daemon.request_stop()
        await daemon.run()
        hold.wait(LIMIT_S)
        await copy
    with pytest.raises(StateInUseError):
        StateLock.acquire(tmp_path / "state")


async def test_a_signal_during_the_start_reloads_at_its_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place, notifier, ready = single_node_config(tmp_path), SystemdNotifier(), asyncio.Event()
    monkeypatch.setattr(notifier, "notify", lambda *_: ready.set())
    daemon = Service(place, notifier)
    meshes: list[Mesh] = []
    start = Mesh.start

    async def signalled(mesh: Mesh) -> None:
        meshes.append(mesh)
        with place.clusterips.open("a") as file:
            file.write("127.0.0.1:9 b\n")
        daemon.request_reload()
        await start(mesh)

    monkeypatch.setattr(Mesh, "start", signalled)
    running = asyncio.create_task(daemon.run())
    await asyncio.wait_for(ready.wait(), LIMIT_S)
    assert [link.name for link in meshes[0].links()] == ["b"]
    daemon.request_stop()
    await asyncio.wait_for(running, LIMIT_S)


async def test_a_failed_start_is_not_recorded_in_the_history(tmp_path: Path) -> None:
    """If the node's address is missing overnight, systemd repeats the start thousands of times."""
    place = single_node_config(tmp_path)
    address = place.own_node.addresses[0]
    taken = socket.create_server((address.host, address.port))
    with taken, pytest.raises(MeshError, match="cannot be bound"):
        await Service(place, SystemdNotifier()).run()
    assert not (tmp_path / "state/history").exists()


def test_reload_refuses_a_file_that_the_next_start_would_refuse(tmp_path: Path) -> None:
    """The administrator removed a node from clusterips but left its fence agent options behind."""
    place = single_node_config(tmp_path)
    fence = FenceSettings(agent=AgentSettings(tmp_path / "fence_x", nodes={"gone": {}}))
    place = replace(place, read_settings=lambda: replace(place.settings, fence=fence))
    with pytest.raises(ConfigError, match=r"fence.agent.nodes.gone.*no such node"):
        Service(place, SystemdNotifier()).reload()


@pytest.mark.parametrize(
    ("old", "new", "why"),
    [
        ("127.0.0.1:1 a", "127.0.0.1:1 A", "of this node .* have changed"),
        ("127.0.0.1:1 a", "127.0.0.1:9 a", "of this node .* have changed"),
        ("127.0.0.1:2 b", "127.0.0.1:9 b", "b would be cut off by its new name or address"),
        ("127.0.0.1:2 b", "127.0.0.1:2 bb", "b would be cut off by its new name or address"),
    ],
)
def test_a_reload_never_disconnects_a_live_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, old: str, new: str, why: str
) -> None:
    """A node that lost its links would have to be fenced, which resets its host or blocks I/O."""
    place, text = single_node_config(tmp_path), "127.0.0.1:1 a\n127.0.0.1:2 b\n127.0.0.1:3 c\n"
    file = parse_cluster_file(text)
    place = replace(place, cluster_file=file, own_node=find_own_line(file, "a", ()))
    links = [SimpleNamespace(name=name, state=LinkState.UP) for name in "bc"]
    monkeypatch.setattr(Mesh, "links", lambda _: links)
    runtime = cast(Runtime, SimpleNamespace(message=None))
    daemon = Service(place, SystemdNotifier())
    peers = Peers(hello(1), file, place.own_node, runtime, cast(Any, None), cast(Any, None), None)
    daemon._network = cast(startup.ClusterNetwork, SimpleNamespace(peers=peers))
    place.clusterips.write_text(text.replace(old, new))
    with peers.mesh.context, pytest.raises(ConfigError, match=why):
        daemon.reload()


def test_nodes_disconnected_by_changed_clusterips() -> None:
    old = [PeerSpec("b", (("h", 1), ("i", 1))), PeerSpec("c", (("j", 1),))]
    assert renamed_or_moved_peers(old, old) == []
    assert renamed_or_moved_peers(old, [old[1]]) == [], "b leaves in order"
    assert renamed_or_moved_peers(old, [PeerSpec("b", (("h", 1),)), old[1]]) == [], "a link less"
    assert renamed_or_moved_peers(old, [PeerSpec("b", (("k", 1),)), old[1]]) == ["b"]
    assert renamed_or_moved_peers(old, [PeerSpec("d", (("i", 1),)), old[1]]) == ["b"]


async def test_a_broken_fence_agent_is_logged_at_startup(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    place = single_node_config(tmp_path)
    fence = FenceSettings(agent=AgentSettings(tmp_path / "fence_x"))
    place = replace(place, settings=replace(place.settings, fence=fence))
    await Service(place, SystemdNotifier())._log_config_warnings()
    assert "fence_x is not an executable program" in caplog.text


async def test_a_new_identity_with_a_watchdog_refuses_leftover_arrays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The state directory was emptied. Peers rely on the watchdog to stop the old node's arrays."""

    class Driver(EmbeddedDriver):
        strangers = ("md_data",)

    place = single_node_config(tmp_path)
    md = make_embedded_driver(tmp_path / "nbd", lambda: None, kind=Driver)
    monkeypatch.setattr(startup, "open_driver", lambda *_: OpenedDriver(md, "boot"))
    fence = FenceSettings(watchdog=Path("/dev/null"))
    timing = replace(place.settings.timing, watchdog_ms=10_000)
    place = replace(place, settings=replace(place.settings, fence=fence, timing=timing))
    with pytest.raises(DriverError, match=r"md_data.* restore the state directory"):
        await Service(place, SystemdNotifier()).run()
