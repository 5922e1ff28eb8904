"""Random tests in which hosts on shared disks write, sync, lose disks and crash in any order.

No acknowledged write may be lost. A sector must read the same until it is written again, or the
member that supplied it leaves the array. Whenever no sync is pending, all in-sync members must
be equal.
"""

import os
import random
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.changes import (
    AddMember,
    ArrayChange,
    FailMember,
    NewMember,
    ReAddMember,
    RemoveMember,
    ReplaceMember,
    SetPaused,
    SetRaidDisks,
    StartArray,
    StopArray,
)
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.geometry import needs_sync, survives_without
from mdcluster.md.io import threads
from mdcluster.md.io.faults import Direction, IoPurpose
from mdcluster.md.results import DriverError
from tests.unit.md.driver_suite import ARRAY, DATA_OFFSET_SECTORS, THREE_COPIES, array
from tests.unit.md.embedded.shared_disks import Disks
from tests.unit.md.embedded.shared_hosts import Hosts
from tests.unit.variants import extended_except

SIZE_SECTORS = 1024
DISKS = 7
NODES = ("node0", "node1", "node2")
STEPS = 120
SHAPES = [(1, 2), (1, 3), (10, 2), (10, 3), (10, 4), (10, 5), (THREE_COPIES, 4)]
SEEDS = range(*map(int, os.environ.get("MDCLUSTER_WORLDS", "14:21").split(":")))


def random_array(shape: tuple[int, int], rng: random.Random) -> ArrayState:
    """Return a random array. Sync windows may end at a bitmap chunk boundary or inside a chunk."""
    state = array(*shape, rng.choice((64, 128)))
    return replace(
        state,
        size_sectors=SIZE_SECTORS,
        members=tuple(replace(m, data_size_sectors=SIZE_SECTORS) for m in state.members),
        bitmap_chunk_sectors=rng.choice((128, 256, 512)),
        resync_sectors=rng.choice((None, None, 0)),
    )


class World:
    """One random run. The seed determines the array and the order of events."""

    def __init__(self, folder: Path, seed: int) -> None:
        self.rng = random.Random(seed)
        state = random_array(SHAPES[seed % len(SHAPES)], self.rng)
        self.disks = Disks(folder, DISKS, SIZE_SECTORS)
        for member in state.members if state.resync_sectors is not None else ():
            self.disks.fill(member.device)
        self.hosts = Hosts(folder, self.disks, state, self.rng)

    async def run(self) -> None:
        hosts = self.hosts
        await self.all_join()
        events = [
            self.advance_sync,
            self.change,
            self.power_cut,
            self.join,
            self.disk_fails,
            self.rare_event,
        ]
        for _ in range(STEPS):
            if hosts.running_hosts and self.rng.random() < 0.5:
                await hosts.write(self.rng.choice(hosts.running_hosts))
            recovers = any(m.state is MemberState.RECOVERING for m in hosts.state.members)
            weights = (50, 5, 15, 25, 2, 3) if recovers else (30, 40, 5, 20, 2, 3)
            await self.rng.choices(events, weights)[0]()
            await self.verify()
        await self.all_join()
        while await hosts.step():
            await self.verify()
        await hosts.settle()
        assert needs_sync(hosts.state) is None and not hosts.model.busy
        hosts.model.check_copies_equal(self.disks.copies(hosts.state))

    async def verify(self) -> None:
        hosts = self.hosts
        if hosts.running_hosts and self.rng.random() < 0.2:
            await hosts.read(self.rng.choice(hosts.running_hosts))
        if needs_sync(hosts.state) is None and self.rng.random() < 0.2:
            hosts.model.check_copies_equal(self.disks.copies(hosts.state))

    async def advance_sync(self) -> None:
        for _ in range(self.rng.choice((1, 5, 25))):
            await self.hosts.step()

    async def all_join(self) -> None:
        while len(self.hosts.running_hosts) < len(NODES):
            await self.join()
            await self.hosts.step()

    async def join(self) -> None:
        alive = {host.incarnation.node for host in self.hosts.alive}
        for node in NODES:
            if node not in alive:
                self.hosts.boot(node)
        if idle := [host for host in self.hosts.alive if not host.runs_array]:
            await self.hosts.join(self.rng.choice(idle))

    async def power_cut(self) -> None:
        """Crash one or more hosts. The survivors' reads are checked even before the commit."""
        hosts = self.hosts
        while hosts.running_hosts:
            await hosts.power_cut(self.rng.choice(hosts.running_hosts))
            if hosts.running_hosts:
                await hosts.read(self.rng.choice(hosts.running_hosts))
            if self.rng.random() < 0.7:
                break
        await hosts.end_dead_incarnations()

    async def disk_fails(self) -> None:
        """Fail a disk's writes on one host, which may crash before it reports the failure."""
        hosts, disk = self.hosts, self.rng.choice(self.hosts.state.members).device
        if not hosts.running_hosts or not survives_without(hosts.state, disk):
            return
        host, path = self.rng.choice(hosts.running_hosts), self.disks.paths[disk]
        rule = host.faults.fail(path, Direction.WRITE, purpose=IoPurpose.DATA)
        await hosts.write(host)
        if self.rng.random() < 0.3:
            await hosts.power_cut(host)
            await hosts.end_dead_incarnations()
        else:
            await hosts.commit(FailMember(ARRAY, disk, "", host.incarnation.node))
        host.faults.remove_rule(rule)

    async def rare_event(self) -> None:
        """Run one of the rare events."""
        hosts = self.hosts
        what = self.rng.choice(("hand over", "hand over", "clear", "stop", "pause", "shape"))
        if what == "hand over":
            await hosts.transfer_writer()
        elif what == "clear":
            for host in hosts.running_hosts:
                await host.driver.backend(ARRAY).bitmap.clear_idle(all_idle=True)
        elif what == "stop" and not hosts.model.busy:
            await hosts.commit(StopArray(ARRAY))
            await hosts.commit(StartArray(ARRAY))
        elif what == "pause" and await hosts.commit(SetPaused(ARRAY, True, 1)):
            await self.power_cut()
            await self.change()
            await hosts.commit(SetPaused(ARRAY, False))
        elif what == "shape":
            await hosts.commit(SetRaidDisks(ARRAY, self.rng.randint(2, 4)))

    async def change(self) -> None:
        """Commit a random membership change that is valid now and has an effect."""
        state, rng, disks = self.hosts.state, self.rng, list(self.disks.paths)
        first = min(state.in_sync, key=lambda m: m.role).device
        new = (DATA_OFFSET_SECTORS, SIZE_SECTORS)
        kinds: list[Callable[[], ArrayChange]] = [
            lambda: FailMember(ARRAY, rng.choice((first, *disks)), ""),
            lambda: AddMember(ARRAY, NewMember(disk := rng.choice(disks), f"/{disk}", *new)),
            lambda: RemoveMember(ARRAY, rng.choice(disks)),
            lambda: ReAddMember(ARRAY, rng.choice(disks), ""),
            lambda: ReAddMember(ARRAY, rng.choice(disks), ""),
            lambda: ReplaceMember(ARRAY, rng.choice(disks)),
        ]
        for _ in range(20):
            change = rng.choice(kinds)()
            after = apply_change(state, change, others=())
            if after is state or isinstance(after, Refusal):
                continue
            if isinstance(change, AddMember):
                self.disks.fill(change.member.device)
            await self.hosts.commit(change)
            return


@pytest.mark.parametrize("seed", extended_except(SEEDS, SEEDS[0]))
@pytest.mark.extended
async def test_no_world_loses_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Set `MDCLUSTER_WORLDS=first:end` to run other seeds."""
    monkeypatch.setattr(threads, "spawn", lambda work: work())  # Inline I/O makes runs repeat.
    monkeypatch.setattr(os, "fdatasync", lambda _: None)  # Simulated crashes lose no page cache.
    monkeypatch.setattr(os, "RWF_DSYNC", 0, raising=False)
    world = World(tmp_path, seed)
    try:
        await world.run()
    except (AssertionError, DriverError) as error:
        error.add_note("\n".join((*world.hosts.history, str(world.hosts.state))))
        raise
    finally:
        await world.hosts.close()
