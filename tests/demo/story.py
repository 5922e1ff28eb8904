"""The steps of the demo, in order. Each step checks its own outcome."""

import shutil
import statistics
import subprocess
import time
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from mdcluster.control.arrays import ArrayDetail
from tests.cluster.support.harness import Daemon
from tests.cluster.support.images import SECTOR_BYTES, fill_with_noise
from tests.cluster.support.workload import Workload
from tests.demo.cluster import ARRAY, IMAGE_MIB, SPEED_KIB, WINDOW_KIB, DemoCluster, NodeEvent
from tests.demo.errors import check
from tests.demo.view import View
from tests.demo.workload import Clients, compare_members, copied_up_to

KILL_AT: Final = 0.4
"""The fraction of the resync that is complete when the writer is killed."""
TAKEOVER_MAX_S: Final = 5.0
"""The demo fails if a takeover needs longer. An unloaded machine needs one election timeout."""
WINDOW_SECTORS: Final = 2 * WINDOW_KIB
RECOPIED_MAX_SECTORS: Final = 2 * WINDOW_SECTORS
EXAMINE_FIELDS: Final = (
    "Magic",
    "Version",
    "Array UUID",
    "Name",
    "Raid Level",
    "Array Size",
    "Data Offset",
    "State",
    "Checksum",
    "Events",
    "Device Role",
    "Array State",
)
"""The fields of `mdadm --examine` that the demo shows."""


@dataclass(slots=True)
class Figures:
    """The measurements for the summary table at the end of the demo."""

    election_s: float = 0.0
    takeover_s: float = 0.0
    failover_s: float = 0.0
    recopied_sectors: int = 0
    verified: int = 0


@dataclass(slots=True)
class Story:
    """The steps of the demo. Call `run` once, inside the cluster's `with` block."""

    cluster: DemoCluster
    view: View
    figures: Figures = field(default_factory=Figures)

    def run(self) -> list[tuple[str, str]]:
        """Run all steps and return the rows of the summary table, as label and value."""
        self.elect()
        clients = self.create()
        with clients.load(clients.upper_blocks) as load:
            self.kill_in_mid_resync(load)
            with clients.load(clients.lower_blocks) as more:
                self.replace_member(more)
        self.verify(clients)
        uuid = self.cluster.detail().uuid
        self.fail_over()
        self.stop()
        self.compare(clients, uuid)
        return self.table(clients)

    # --- the demo's steps ----------------------------------------------------------------

    def elect(self) -> None:
        """Start the three daemons and time the first election."""
        cluster = self.cluster
        ports = ", ".join(f"{d.name} on 127.0.0.1:{d.port}" for d in cluster.daemons.values())
        self.view.step(f"start three mdclusterd: {ports}")
        cluster.start_all()
        writer = cluster.writer()
        chosen = writer.until_event("writer_changed", node=writer.name)
        met = min(_logged_at_s(d.until_event("node_up")) for d in cluster.daemons.values())
        self.figures.election_s = _logged_at_s(chosen) - met
        self.view.note(
            f"{writer.name} is the writer of term {chosen['term']}, {self.figures.election_s:.2f} "
            "s after two nodes connected"
        )

    def create(self) -> Clients:
        """Create a RAID1 on two images with different contents, so that the resync must copy."""
        images = [self._image("disk1"), self._image("disk2")]
        node = self.cluster.other_than(self.cluster.writer())
        words = ("--create", ARRAY, "--level=1", "--raid-devices=2", *map(str, images))
        self._show_and_run(node, *words)
        self.cluster.until_running(len(self.cluster.daemons))
        found = self.cluster.detail()
        mib = found.array_sectors * SECTOR_BYTES >> 20
        self.view.note(
            f"{mib} MiB, running on {', '.join(found.running)}; the initial resync is limited to "
            f"{SPEED_KIB // 1024} MiB/s for this demo"
        )
        clients = Clients(self.cluster.nbd, found.array_sectors)
        self.view.watch(self.cluster, clients)
        return clients

    def kill_in_mid_resync(self, load: Workload) -> None:
        """Kill the writer, check that its successor resumes the resync, and restart the node."""
        cluster, feed = self.cluster, self.cluster.feed
        writer = cluster.writer()
        self.view.step("NBD clients on all nodes write and verify blocks while the resync runs")
        load.await_progress(cluster.daemons)
        reached = feed.wait(
            lambda h: (
                _is_resync_progress(h)
                and h.facts["complete_sectors"] >= KILL_AT * h.facts["end_sectors"]
            ),
            "the resync makes progress",
        )
        self.view.step(f"kill -9 of the writer, {writer.name}, in mid-resync")
        killed_at_s = time.time()
        writer.kill()
        moved = feed.matching(lambda h: _is_resync_progress(h) and h.node == writer.name)
        told = int(moved[-1].facts["complete_sectors"])
        copied = copied_up_to(self._disk("disk1"), self._disk("disk2"), told)

        successor = cluster.writer(other_than=writer.name)
        elected = successor.until_event("writer_changed", node=successor.name)
        self.figures.takeover_s = _logged_at_s(elected) - killed_at_s
        self._check_resumed(writer, successor, copied, reached.at_s)
        load.await_progress(daemon.name for daemon in cluster.live_daemons)
        self._bring_back(writer, load)
        self.view.step("the rest of the resync")
        cluster.until_in_sync()
        self._check_copied_once(successor, copied, reached.at_s)

    def _check_resumed(self, old: Daemon, new: Daemon, copied: int, since_s: float) -> None:
        """Check that the successor was elected in time and left no gap in the resync."""
        first = self.cluster.feed.wait(
            lambda h: _is_resync_progress(h) and h.node == new.name,
            f"{new.name} resumes the resync",
            since_s,
        )
        start = int(first.facts["complete_sectors"]) - WINDOW_SECTORS
        end = int(first.facts["end_sectors"])
        takeover_s = self.figures.takeover_s
        self.view.note(f"{new.name} is the writer {takeover_s:.2f} s later")
        self.view.note(
            f"{old.name} had copied {_mib(copied)} of {_mib(end)},"
            f" {new.name} continues at {_mib(start)}"
        )
        check(
            takeover_s <= TAKEOVER_MAX_S,
            f"a new writer took {takeover_s:.1f} s, more than {TAKEOVER_MAX_S:g} s",
        )
        check(
            start <= copied, f"gap in the resync: copied to {copied}, continued at {start} sectors"
        )

    def _check_copied_once(self, new: Daemon, copied: int, since_s: float) -> None:
        """Check that the successor finished the resync and copied at most two windows again."""
        moved = self.cluster.feed.matching(
            lambda h: h.kind == "sync_moved" and h.node == new.name, since_s
        )
        ends = [int(one.facts["complete_sectors"]) for one in moved]
        end = int(moved[0].facts["end_sectors"])
        check(ends[-1] == end, f"{new.name} went only to {ends[-1]} of {end} sectors")
        twice = self.figures.recopied_sectors = max(windows_copied(ends) - (end - copied), 0)
        self.view.note(f"both members are in sync; {_mib(twice)} of it was copied twice")
        check(twice <= RECOPIED_MAX_SECTORS, f"{_mib(twice)} copied twice, more than two windows")

    def _bring_back(self, daemon: Daemon, load: Workload) -> None:
        self.view.step(f"start {daemon.name} again")
        daemon.start()
        self.cluster.until_running(len(self.cluster.daemons))
        load.await_progress([daemon.name])
        self.view.note(f"{daemon.name} has rejoined and runs the array")

    def replace_member(self, load: Workload) -> None:
        """Fail and remove the member that the resync read from, and add a third image instead."""
        disk1, new = self._disk("disk1"), self._image("disk3")
        cluster = self.cluster
        node = cluster.other_than(cluster.writer())
        self._show_and_run(node, ARRAY, "--fail", str(disk1))
        load.await_progress(cluster.daemons)
        states = _states(cluster.detail(node))
        check(states["disk1"] == "faulty", f"disk1 is not faulty: {states}")
        self.view.note("disk1 is faulty on every node; writes continue on disk2")

        self._show_and_run(node, ARRAY, "--remove", str(disk1))
        self._show_and_run(node, ARRAY, "--add", str(new))
        load.await_progress(cluster.daemons)
        states = _states(cluster.until_in_sync())
        check(states == {"disk2": "in_sync", "disk3": "in_sync"}, f"not recovered: {states}")
        self.view.note("recovered: disk2 and disk3 are in sync")

    def verify(self, clients: Clients) -> None:
        """Check that every node reads all acknowledged writes."""
        self.view.step("read every block on every node")
        count = clients.verify()
        self.figures.verified = clients.reads + count
        self.view.note(
            f"{count} blocks verified; {clients.writes} writes acknowledged, {clients.in_doubt} "
            "interrupted by the kill"
        )

    def fail_over(self) -> None:
        """Give the array a service, kill its owner, and check that another node starts it."""
        cluster, heir = self.cluster, self.cluster.writer()
        owner, log = cluster.other_than(heir), cluster.base / "services.log"
        self._show_and_run(owner, "--exclusive", ARRAY)
        self._show_and_run(heir, "--failover", ARRAY, f"--prefer={owner.name},{heir.name}")
        self.view.step(f"kill -9 of the service's owner, {owner.name}")
        killed_at_s = time.monotonic()
        owner.kill()
        cluster.feed.until(lambda: log.read_text().count("starts") > 1, "another node starts it")
        self.figures.failover_s = time.monotonic() - killed_at_s
        calls = log.read_text().splitlines()
        self.view.note(f"the start and stop programs have logged: {', '.join(calls)}")
        wanted = f"{owner.name} starts", f"{owner.name} stops", f"{heir.name} starts"
        check(calls == [f"{call} {ARRAY}" for call in wanted], "the service did not move in order")
        cluster.until_in_sync()

    def stop(self) -> None:
        """Stop the array and then the daemons, the writer last. Each must exit with code 0."""
        cluster = self.cluster
        self._show_and_run(cluster.writer(), "--failover-stop", ARRAY)
        writer = cluster.writer()
        self.view.step("stop the daemons, the writer last")
        others = [daemon for daemon in cluster.live_daemons if daemon is not writer]
        for daemon in (*others, writer):
            code = daemon.stop()
            check(code == 0, f"{daemon.name} ended with exit code {code}\n{daemon.log()}")

    def compare(self, clients: Clients, uuid: str) -> None:
        """Compare the member images with each other, and check that mdadm can examine them."""
        self.view.step("compare the member images byte for byte")
        legs = [self._disk("disk2"), self._disk("disk3")]
        size = compare_members(legs, clients.blocks)
        self.view.note(
            f"disk2 and disk3 are identical in all {size} bytes,"
            f" and hold all {len(clients.blocks)} blocks as acknowledged"
        )
        self._examine(legs[0], uuid)

    def _examine(self, image: Path, uuid: str) -> None:
        mdadm = shutil.which("mdadm") or shutil.which("mdadm", path="/usr/sbin:/sbin")
        if mdadm is None:
            self.view.step("mdadm is not installed; skipping mdadm --examine")
            return
        self.view.step(f"mdadm --examine {image.name}")
        done = subprocess.run(
            [mdadm, "--examine", str(image)],
            capture_output=True,
            text=True,
            timeout=20,
            check=False,
        )
        check(done.returncode == 0, f"mdadm --examine {image}: {done.stdout}{done.stderr}")
        said = dict(_pairs(done.stdout))
        for key in EXAMINE_FIELDS:
            self.view.note(f"{key:>12} : {said.get(key, '-')}")
        plain = uuid.replace("-", "")
        words = ":".join(plain[at : at + 8] for at in range(0, 32, 8))
        check(said.get("Array UUID") == words, f"mdadm reports a UUID other than {words}")
        check(said.get("Raid Level") == "raid1", "mdadm reports a different level")
        check("correct" in said.get("Checksum", ""), "mdadm finds the checksum wrong")

    def table(self, clients: Clients) -> list[tuple[str, str]]:
        figures = self.figures
        changes_ms = [1000 * seconds for seconds in self.cluster.changes_s]
        median_ms, max_ms = statistics.median(changes_ms), max(changes_ms)
        return [
            ("election, once two nodes are connected", f"{figures.election_s:.2f} s"),
            (
                f"state changes by mdcadm ({len(changes_ms)})",
                f"median {median_ms:.0f} ms, longest {max_ms:.0f} ms",
            ),
            ("takeover, from kill -9 to a new writer", f"{figures.takeover_s:.2f} s"),
            ("failover, from kill -9 to the service's start", f"{figures.failover_s:.2f} s"),
            (
                "resynced twice",
                f"{_mib(figures.recopied_sectors)} (two windows: {_mib(RECOPIED_MAX_SECTORS)})",
            ),
            ("writes acknowledged", str(clients.writes)),
            ("reads verified", str(figures.verified)),
            ("longest write delay", f"{clients.longest_write_ms / 1000:.2f} s"),
        ]

    # --- helpers -------------------------------------------------------------------------

    def _show_and_run(self, node: Daemon, *words: str) -> None:
        """Show an `mdcadm` command with short paths, run it, and show its output."""
        typed = " ".join(word.rpartition("/")[2] if "/" in word else word for word in words)
        self.view.step(f"on {node.name}: mdcadm {typed}")
        for line in self.cluster.mdcadm(node, *words).splitlines():
            self.view.note(line)

    def _image(self, name: str) -> Path:
        image = self.cluster.image(name, IMAGE_MIB)
        fill_with_noise(image, 0)
        return image

    def _disk(self, name: str) -> Path:
        return self.cluster.images / name


def _logged_at_s(line: dict[str, Any]) -> float:
    """Return the time of a log line, in seconds since the epoch."""
    return datetime.fromisoformat(line["time"]).timestamp()


def _is_resync_progress(happening: NodeEvent) -> bool:
    return happening.kind == "sync_moved" and happening.facts["sync"] == "resync"


def windows_copied(ends: list[int]) -> int:
    """Return an upper bound on the sectors copied by successive windows that ended at `ends`.

    A step of more than a window skipped clean chunks. A step backwards began another resync.
    """
    befores = [ends[0] - WINDOW_SECTORS, *ends]
    steps = [end - before for before, end in zip(befores, ends, strict=False)]
    return sum(min(step, WINDOW_SECTORS) if step > 0 else WINDOW_SECTORS for step in steps)


def _states(detail: ArrayDetail) -> dict[str, str]:
    return {member.path.rpartition("/")[2]: member.state.value for member in detail.members}


def _mib(sectors: int) -> str:
    return f"{sectors / 2048:.2f} MiB"


def _pairs(text: str) -> list[tuple[str, str]]:
    """Parse lines of the form "key : value"."""
    split = (line.partition(" : ") for line in text.splitlines())
    return [(key.strip(), value.strip()) for key, _, value in split if value]
