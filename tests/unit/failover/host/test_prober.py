"""The probes of many file systems, with the real child process and made-up mount points."""

import asyncio
import errno
import os
import subprocess
from dataclasses import replace

import pytest

from mdcluster.core.model.failover import Action
from mdcluster.failover.host import prober
from mdcluster.failover.model.records import HostSetup, Job, Progress, Spec, VolumeSpec
from mdcluster.failover.parts import file_system_watch
from mdcluster.failover.parts.file_system_watch import FileSystemWatch
from mdcluster.failover.parts.mounts import MountPart
from mdcluster.failover.parts.part import PartError
from tests.support.failover_host import FakeHost
from tests.support.failover_rig import until
from tests.timings import TIMEOUT_S

# A call on /held never returns. One on /broken fails once the file `go` exists.
FILE_SYSTEMS = """
import os, posix, time
def getxattr(point, name, real=posix.getxattr):
    while point == b"/held" or (point == b"/broken" and not os.path.exists({go!r})):
        time.sleep(0.005)
    if point == b"/broken":
        raise OSError(5, "")
    real(point, name)
posix.getxattr = getxattr
"""


@pytest.fixture
async def fake(tmp_path, monkeypatch):
    fake = FakeHost(tmp_path)
    fake.host, fake.children = replace(fake.host, prober=prober.Prober()), []
    popen = subprocess.Popen

    def counted(*args, **options):
        fake.children.append(popen(*args, **options))
        return fake.children[-1]

    monkeypatch.setattr(subprocess, "Popen", counted)
    program = FILE_SYSTEMS.format(go=str(tmp_path / "go")) + prober.PROGRAM
    monkeypatch.setattr(prober, "PROGRAM", program)
    monkeypatch.setattr(file_system_watch, "PROBE_WAIT_S", TIMEOUT_S)
    yield fake
    for child in fake.children:
        child.kill()
    await until(lambda: all(child.returncode is not None for child in fake.children))


def check(fake, point):
    watch = FileSystemWatch(fake.host, "/dev/md_data", point)
    return asyncio.create_task(watch.check(is_writable=True))


async def assert_answers(fake):
    """Also make sure that the child has read all earlier requests."""
    await until(lambda: fake.children)
    async with asyncio.timeout(TIMEOUT_S):
        assert await fake.host.prober.probe("getxattr", f"{fake.root}/no such é") == errno.ENOENT


async def stop_mount(fake, point):
    volume = VolumeSpec("data", point)
    job = Job("g", 1, Action.STOP, Spec((volume,)))
    await MountPart(
        fake.host, fake, Progress(job, HostSetup(), devices=("/dev/md_data",)), volume
    ).stop()


async def test_one_process_serves_all_probes_of_all_mounts(fake):
    for _ in range(3):
        await asyncio.gather(*(check(fake, f"{fake.root}/{n}") for n in range(32)))
    await stop_mount(fake, f"{fake.root}/0")
    await assert_answers(fake)
    assert len(fake.children) == 1


async def test_a_hung_probe_delays_no_other_verdict(fake):
    held = check(fake, "/held")
    fake.write("go", "")
    with pytest.raises(PartError, match="/broken has shut down"):
        await check(fake, "/broken")
    assert not held.done()
    await stop_mount(fake, "/held")
    await held


async def test_a_stop_ends_its_hung_probe_and_loses_no_other_verdict(fake):
    held, broken = check(fake, "/held"), check(fake, "/broken")
    await assert_answers(fake)
    await stop_mount(fake, "/held")
    await held
    await until(lambda: fake.children[0].returncode is not None)
    fake.write("go", "")
    with pytest.raises(PartError, match="/broken has shut down"):
        await broken
    assert len(fake.children) == 2


async def test_a_killed_child_is_replaced(fake):
    broken = check(fake, "/broken")
    await assert_answers(fake)
    fake.children[0].kill()
    await until(lambda: len(fake.children) == 2)
    fake.write("go", "")
    with pytest.raises(PartError, match="/broken has shut down"):
        await broken


async def test_the_child_of_a_crashed_agent_ends_despite_a_hung_probe(fake):
    held = asyncio.create_task(fake.host.prober.probe("getxattr", "/held"))
    await assert_answers(fake)
    with open(os.devnull, "wb") as nothing:
        os.dup2(nothing.fileno(), fake.children[0].stdin.fileno())  # This closes the pipe.
    assert await asyncio.wait_for(held, TIMEOUT_S) is None
