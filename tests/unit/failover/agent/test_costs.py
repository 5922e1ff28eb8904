"""The agent's work for many groups, counted on a fake host."""

import asyncio
from collections import Counter
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from mdcluster.core.model.failover import Action
from mdcluster.failover.agent import agent, run
from mdcluster.failover.agent.check import host_problems
from mdcluster.failover.host import systemd
from mdcluster.failover.host.batches import Batches
from mdcluster.failover.model.records import Job, Mailbox, Plan, Progress, Spec, VolumeSpec
from mdcluster.failover.parts.units import Units
from tests.support.failover_host import FakeHost
from tests.support.failover_rig import PROGRAMS, SYSTEMD, running_rig, until

SPECS = [Spec((VolumeSpec(f"r{n}", f"/srv/r{n}"),), units=(f"db{n}.service",)) for n in range(32)]


def job_of(spec):
    return Job(spec.name, 1, Action.RUN, spec)


@pytest.fixture
def fake(tmp_path):
    return FakeHost(tmp_path)


async def test_one_command_watches_the_units_of_all_groups(fake):
    for spec in SPECS[1:]:
        fake.units[spec.units[0]] |= {"ActiveState": "active"}
    parts = [Units(fake.host, fake, Progress(job_of(x), SYSTEMD)) for x in SPECS]
    first, *others = await asyncio.gather(*(x.is_up() for x in parts), return_exceptions=True)
    assert "db0.service is not running" in str(first)
    assert others == [True] * 31
    assert fake.shows == 2  # The second one asks why db0 is not running.


class Source:
    def __init__(self):
        self.batches, self.asked, self.may_answer = Batches(), [], asyncio.Event()

    def ask(self, subject):
        return asyncio.create_task(self.batches.ask("kind", [subject], self._fetch))

    async def _fetch(self, subjects):
        self.asked.append([*subjects])
        serial = len(self.asked)
        await self.may_answer.wait()
        if "bad" in subjects:
            raise systemd.SystemdError("bad")
        return dict.fromkeys(subjects, serial)


async def test_a_question_is_never_answered_by_a_command_that_began_before_it():
    source = Source()
    first = source.ask("a")
    await until(lambda: source.asked)
    later = [source.ask("a"), source.ask("b")]
    source.may_answer.set()
    assert await asyncio.gather(first, *later) == [{"a": 1}, {"a": 2}, {"b": 2}]


async def test_a_shared_command_ends_only_with_its_last_asker():
    source = Source()
    first, second = source.ask("a"), source.ask("b")
    await until(lambda: source.asked)
    third, fourth = source.ask("c"), source.ask("d")
    await asyncio.sleep(0)
    for task in (first, second, third):
        task.cancel()
    await until(lambda: len(source.asked) == 2)
    source.may_answer.set()
    assert await fourth == {"d": 2}


async def test_an_error_reaches_only_the_group_that_has_caused_it():
    source = Source()
    source.may_answer.set()
    bad, good = await asyncio.gather(source.ask("bad"), source.ask("a"), return_exceptions=True)
    assert isinstance(bad, systemd.SystemdError)
    assert [*good] == ["a"]


def load_on_demand(fake, spec):
    """Let systemd find the group's files, as it does for units that it has not loaded yet."""
    directory, (unit,) = fake.root / "run/systemd/system", spec.units
    mount, drop_in = f"srv-{spec.name}.mount", directory / f"{unit}.d/mdcluster-failover.conf"
    fake.units[mount] |= {"FragmentPath": directory / mount, "NeedDaemonReload": "no"}
    fake.units[unit] |= {"DropInPaths": f"/etc/other.conf {drop_in}", "NeedDaemonReload": "no"}


async def test_a_new_group_costs_one_query_and_no_reload(fake):
    files = systemd.UnitFiles(fake.host)
    for count, spec in enumerate(SPECS, 1):
        load_on_demand(fake, spec)
        await files.install(SPECS[:count], SYSTEMD)
    assert (fake.steps, fake.shows) == ([], len(SPECS))


@pytest.mark.parametrize(
    ("unit", "stale"),
    [
        ("srv-r0.mount", {"FragmentPath": ""}),
        ("db0.service", {"DropInPaths": "/etc/other.conf"}),
        ("db0.service", {"NeedDaemonReload": "yes"}),
    ],
)
async def test_a_unit_that_was_loaded_without_its_new_file_needs_a_reload(fake, unit, stale):
    load_on_demand(fake, SPECS[0])
    fake.units[unit] |= stale
    await systemd.UnitFiles(fake.host).install(SPECS[:1], SYSTEMD)
    assert fake.steps == ["daemon-reload"]


async def test_a_removal_needs_a_reload_which_no_new_group_cancels(fake):
    files = systemd.UnitFiles(fake.host)
    for spec in SPECS[:2]:
        load_on_demand(fake, spec)
    await files.install(SPECS[:1], SYSTEMD)
    fake.failing.add("daemon-reload")
    with pytest.raises(systemd.SystemdError):
        await files.install([], SYSTEMD)
    fake.failing.clear()
    await files.install(SPECS[1:2], SYSTEMD)
    assert fake.steps == ["daemon-reload"] * 2


async def test_an_idle_tick_reads_the_lease_for_all_groups_at_once(tmp_path_factory, monkeypatch):
    reads, read = Counter(), Mailbox._read
    async with running_rig(tmp_path_factory, monkeypatch) as rig:
        rig.setup = PROGRAMS
        rig.plan(jobs=tuple(job_of(Spec((VolumeSpec(x.name),))) for x in SPECS))
        await until(lambda: rig.states() == [(1, "up")] * len(SPECS))
        monkeypatch.setattr(Mailbox, "_read", lambda x, name: reads.update([name]) or read(x, name))
        await until(lambda: reads["plan"] >= 50)  # Each tick reads the plan once.
        assert reads["lease"] <= 4 * reads["plan"]
        rig.expire()
        await until(lambda: rig.steps.count("/stop") == len(SPECS))


async def test_a_start_reads_only_its_own_unit_files_and_restores_them(fake, monkeypatch):
    fake.mailbox.write(Plan(SYSTEMD, tuple(SPECS)))
    supervisor = agent.Agent(fake.host)
    await supervisor.install_unit_files(SPECS[0])
    paths, read = [], Path.read_text
    monkeypatch.setattr(Path, "read_text", lambda x, **more: paths.append(x) or read(x, **more))
    await supervisor.install_unit_files(SPECS[1])
    mount, _drop_in = (path for path in paths if "run/systemd" in str(path))
    assert fake.steps == ["daemon-reload"]
    mount.unlink()
    await supervisor.install_unit_files(SPECS[1])
    assert mount.exists()


async def test_the_checks_of_all_groups_share_their_commands(fake):
    async def without_thread(_key, _deadline_ms, work):
        return work()

    host = replace(fake.host, check_threads=SimpleNamespace(run=without_thread))
    fake.units["db3.service"] |= {"UnitFileState": "enabled"}
    found = await asyncio.gather(*(host_problems(host, SYSTEMD, x, ()) for x in SPECS))
    assert [number for number, problems in enumerate(found) if problems] == [3]
    assert fake.shows == 3


async def test_groups_that_start_at_different_times_poll_together(fake, monkeypatch):
    supervisor, loop, polls_s = (
        agent.Agent(fake.host),
        asyncio.get_running_loop(),
        [],
    )
    fake.mailbox.write_lease(fake.now_ms + 1000)
    for now_s in (0.5, 1.25, run.POLL_S - 0.25):
        one = run.Run(fake.host, supervisor, Progress(job_of(Spec((VolumeSpec("r"),))), PROGRAMS))
        one.steer(Action.RUN, PROGRAMS)
        with monkeypatch.context() as patch:
            patch.setattr(loop, "time", lambda now_s=now_s: now_s)
            polls_s.append(now_s + await one._serve())
    assert polls_s == [run.POLL_S] * 3
