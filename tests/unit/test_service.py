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

from mdcluster.config.clusterips import find_self, load_cluster_file, parse_cluster_file
from mdcluster.config.errors import ConfigError, StateInUseError
from mdcluster.config.fencing import Agent, Fencing
from mdcluster.config.identity import StateLock
from mdcluster.config.settings import Driver, Paths, Settings
from mdcluster.daemon import service
from mdcluster.daemon.peers import Peers, cut_off
from mdcluster.daemon.sdnotify import SystemdNotifier
from mdcluster.daemon.service import Place, Service
from mdcluster.md.driver import DriverError
from mdcluster.md.embedded.driver import EmbeddedDriver
from mdcluster.md.open import Md
from mdcluster.mesh.errors import MeshError
from mdcluster.mesh.mesh import Mesh
from mdcluster.mesh.roster import Line, LinkState
from mdcluster.runtime import lane, observe
from mdcluster.runtime.loop import Runtime
from mdcluster.runtime.store import Record, Store
from tests.cluster.harness import free_ports
from tests.unit.mesh.kit import hello

LIMIT_S = 60


@pytest.fixture(autouse=True)
def apart(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give each test its own event signal, because a daemon never unsubscribes from the signal."""
    monkeypatch.setattr(observe, "observed", Signal())


class HangingDisk:
    """A hung journal disk. Appends from background threads block until `answer` is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.asked, self.answer = threading.Event(), threading.Event()
        self.thread: threading.Thread | None = None
        append = Store.append

        def hang(store: Store, records: Sequence[Record]) -> None:
            if threading.current_thread() is not threading.main_thread():
                self.thread = threading.current_thread()
                self.asked.set()
                assert self.answer.wait(LIMIT_S)
            append(store, records)

        monkeypatch.setattr(Store, "append", hang)


def place_in(base: Path) -> Place:
    """Configure a cluster of one node, with all its files and directories below `base`."""
    clusterips = base / "clusterips"
    clusterips.write_text(f"127.0.0.1:{free_ports(1)[0]} a\n")
    file = load_cluster_file(clusterips)
    paths = Paths(base / "state", base / "run", base / "lock", base / "nbd")
    settings = Settings(paths=paths, driver=Driver(members=(str(base / "images"),)))
    return Place(settings, clusterips, file, find_self(file, "a", ()), lambda: settings)


async def test_the_state_directory_stays_locked_while_a_write_hangs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The hung write could still reach the journal after the next daemon has opened it."""
    monkeypatch.setattr(service, "STOP_DEADLINE_S", 0.0)
    monkeypatch.setattr(lane, "CLOSE_S", 0.0)
    disk, daemon = HangingDisk(monkeypatch), Service(place_in(tmp_path), SystemdNotifier())
    running = asyncio.create_task(daemon.run())
    assert await asyncio.to_thread(disk.asked.wait, LIMIT_S)
    daemon.ask_stop()
    await asyncio.wait_for(running, LIMIT_S)
    with pytest.raises(StateInUseError):
        StateLock.acquire(tmp_path / "state")
    disk.answer.set()
    assert disk.thread is not None
    await asyncio.to_thread(disk.thread.join, LIMIT_S)
    assert Store.open(tmp_path / "state", fresh=False).memory.promise.term == 1


async def test_a_signal_during_the_start_reloads_at_its_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place, notifier, ready = place_in(tmp_path), SystemdNotifier(), asyncio.Event()
    monkeypatch.setattr(notifier, "tell", lambda *_: ready.set())
    daemon = Service(place, notifier)
    meshes: list[Mesh] = []
    start = Mesh.start

    async def signalled(mesh: Mesh) -> None:
        meshes.append(mesh)
        with place.clusterips.open("a") as file:
            file.write("127.0.0.1:9 b\n")
        daemon.hang_up()
        await start(mesh)

    monkeypatch.setattr(Mesh, "start", signalled)
    running = asyncio.create_task(daemon.run())
    await asyncio.wait_for(ready.wait(), LIMIT_S)
    assert [link.name for link in meshes[0].links()] == ["b"]
    daemon.ask_stop()
    await asyncio.wait_for(running, LIMIT_S)


async def test_a_start_that_fails_is_no_part_of_the_history(tmp_path: Path) -> None:
    """If the node's address is missing overnight, systemd repeats the start thousands of times."""
    place = place_in(tmp_path)
    address = place.line.addresses[0]
    taken = socket.create_server((address.host, address.port))
    with taken, pytest.raises(MeshError, match="cannot be bound"):
        await Service(place, SystemdNotifier()).run()
    assert not (tmp_path / "state/history").exists()


def test_a_file_that_the_next_start_would_refuse_is_not_read_again(tmp_path: Path) -> None:
    """The administrator removed a node from clusterips but left its fence agent options behind."""
    place = place_in(tmp_path)
    fence = Fencing(agent=Agent(tmp_path / "fence_x", nodes={"gone": {}}))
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
def test_no_living_node_is_cut_off_by_a_reload(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, old: str, new: str, why: str
) -> None:
    """A node that lost its links would have to be fenced, which resets its host or blocks I/O."""
    place, text = place_in(tmp_path), "127.0.0.1:1 a\n127.0.0.1:2 b\n127.0.0.1:3 c\n"
    file = parse_cluster_file(text)
    place = replace(place, cluster_file=file, line=find_self(file, "a", ()))
    links = [SimpleNamespace(name=name, state=LinkState.UP) for name in "bc"]
    monkeypatch.setattr(Mesh, "links", lambda _: links)
    runtime = cast(Runtime, SimpleNamespace(message=None))
    daemon = Service(place, SystemdNotifier())
    daemon._peers = Peers(hello(1), file, place.line, runtime, cast(Any, None), cast(Any, None))
    place.clusterips.write_text(text.replace(old, new))
    with pytest.raises(ConfigError, match=why):
        daemon.reload()


def test_who_is_cut_off_by_new_lines() -> None:
    old = [Line("b", (("h", 1), ("i", 1))), Line("c", (("j", 1),))]
    assert cut_off(old, old) == []
    assert cut_off(old, [old[1]]) == [], "b leaves in order"
    assert cut_off(old, [Line("b", (("h", 1),)), old[1]]) == [], "a link less"
    assert cut_off(old, [Line("b", (("k", 1),)), old[1]]) == ["b"]
    assert cut_off(old, [Line("d", (("i", 1),)), old[1]]) == ["b"]


async def test_what_would_show_with_the_first_dead_host_is_logged_at_the_start(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    place = place_in(tmp_path)
    fence = Fencing(agent=Agent(tmp_path / "fence_x"))
    place = replace(place, settings=replace(place.settings, fence=fence))
    await Service(place, SystemdNotifier())._warn()
    assert "fence_x is not an executable program" in caplog.text


async def test_a_new_node_feeds_no_watchdog_for_what_a_former_one_left_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The state directory was emptied. Peers rely on the watchdog to stop the old node's arrays."""

    class Driver(EmbeddedDriver):
        strangers = ("md_data",)

    place = place_in(tmp_path)
    md = Driver(tmp_path / "nbd", lambda: None)
    monkeypatch.setattr(service, "open_md", lambda *_: Md(md, "boot"))
    fence = Fencing(watchdog=Path("/dev/null"))
    timing = replace(place.settings.timing, watchdog_ms=10_000)
    place = replace(place, settings=replace(place.settings, fence=fence, timing=timing))
    with pytest.raises(DriverError, match=r"md_data.* restore the state directory"):
        await Service(place, SystemdNotifier()).run()
