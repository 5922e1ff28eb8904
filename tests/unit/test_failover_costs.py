"""The agent's work for many groups, counted on a fake host."""

import asyncio

import pytest

from mdcluster.daemon._failover import systemd
from mdcluster.daemon._failover.batches import Batches
from mdcluster.daemon._failover.records import Job, Progress, Spec, Volume
from mdcluster.daemon._failover.units import Units
from tests.support.failover_host import FakeHost
from tests.support.failover_rig import SYSTEMD, until

SPECS = [Spec((Volume(f"r{n}", f"/srv/r{n}"),), units=(f"db{n}.service",)) for n in range(32)]


@pytest.fixture
def fake(tmp_path):
    return FakeHost(tmp_path)


async def test_one_command_watches_the_units_of_all_groups(fake):
    for spec in SPECS[1:]:
        fake.units[spec.units[0]] |= {"ActiveState": "active"}
    parts = [Units(fake.host, fake, Progress(Job("g", 1, "run", x), SYSTEMD)) for x in SPECS]
    first, *others = await asyncio.gather(*(x.is_up() for x in parts), return_exceptions=True)
    assert "db0.service is not running" in str(first)
    assert others == [True] * 31
    assert fake.shows == 1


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
