"""The start and stop programs of a failover: when a stop is needed, and missing interpreters."""

import errno
import json

import pytest

from mdcluster.core.model.failover import Action
from mdcluster.failover.agent import check
from mdcluster.failover.host import commands
from mdcluster.failover.host.interpreters import missing_interpreter
from mdcluster.failover.model.records import Spec, VolumeSpec
from tests.support.failover_rig import PROGRAMS, running_rig, until

SPEC = Spec((VolumeSpec("data"),))


def script(path, text):
    path.write_bytes(text.encode())
    path.chmod(0o755)
    return str(path)


@pytest.fixture
async def rig(tmp_path_factory, monkeypatch, tmp_path):
    """An agent that runs real programs. The stop program leaves the file `stopped`."""
    async with running_rig(tmp_path_factory, monkeypatch) as made:
        real = commands.Commands(tmp_path, "g")
        fake = type(made.host.commands_of("g"))
        monkeypatch.setattr(fake, "run_program", lambda _, *args: real.run_program(*args))
        stop = script(tmp_path / "stop", f"#!/bin/sh\ntouch {tmp_path}/stopped\n")
        made.setup = PROGRAMS._replace(
            nbd_dir=str(tmp_path), start_program=str(tmp_path / "start"), stop_program=stop
        )
        yield made


async def start(rig, state="failed"):
    rig.order(Action.RUN, spec=SPEC)
    await rig.reaches(state)


async def needs_stop(rig, tmp_path):
    rig.order(Action.STOP, spec=SPEC)
    await rig.reaches("down")
    return (tmp_path / "stopped").exists()


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("text", "has_begun"),
    [
        ("#!/opt/missing/sh\n", False),
        ("#!/usr/bin/env missing-sh\n", False),
        ("neither a script nor a binary\n", False),
        ("#!/bin/sh\nexit 127\n", True),
    ],
)
async def test_only_a_start_that_has_begun_is_stopped(rig, tmp_path, text, has_begun, restarts):
    script(tmp_path / "start", text)
    await start(rig)
    if restarts:
        await rig.kill_agent()
        await rig.start_agent()
    assert await needs_stop(rig, tmp_path) == has_begun


async def test_a_start_that_its_agent_does_not_survive_is_stopped(rig, tmp_path):
    script(tmp_path / "start", f"#!/bin/sh\ntouch {tmp_path}/begun\nexec sleep 600\n")
    await start(rig, "starting")
    await until((tmp_path / "begun").exists)
    await rig.kill_agent()
    (tmp_path / "start").unlink()  # The next agent repeats the start, which then cannot begin.
    await rig.start_agent()
    await rig.reaches("failed")
    assert await needs_stop(rig, tmp_path)


async def test_an_error_after_the_program_has_begun_needs_a_stop(rig, tmp_path, monkeypatch):
    def refuse(_pid):
        raise OSError(errno.EMFILE, "Too many open files")

    script(tmp_path / "start", "#!/bin/sh\n")
    with monkeypatch.context() as patch:
        patch.setattr(commands.linux_calls, "pidfd_open", refuse)
        await start(rig)
    assert await needs_stop(rig, tmp_path)


async def test_the_start_of_an_older_agent_is_stopped(rig, tmp_path):
    await start(rig)
    await rig.kill_agent()
    report = json.loads((path := rig.mailbox.directory / "report").read_text())
    del report["runs"][0]["is_program_unused"]
    path.write_text(json.dumps(report))
    await rig.start_agent()
    assert await needs_stop(rig, tmp_path)


async def test_the_check_notices_a_missing_interpreter(rig, tmp_path):
    path = script(tmp_path / "start", "#!/opt/missing/sh\n")
    found = await check.host_problems(rig.host, rig.setup, SPEC, (), only_fatal=True)
    assert found == [f"{path} needs the interpreter /opt/missing/sh, which is missing; install it"]


@pytest.mark.parametrize(
    ("line", "missing"),
    [
        ("#!/bin/sh -e", None),
        ("#! /usr/bin/env sh ", None),
        ("#!/usr/bin/env -S PATH=/opt/bin other", None),
        ("#!bin/sh", None),
        ("#!", None),
        ("#!/bin/sh\r", "'/bin/sh\\r'"),
        ("#!/usr/bin/env missing-sh", "missing-sh"),
        ("#!{wrapper}", "/opt/missing/sh"),
    ],
)
def test_missing_interpreters(tmp_path, line, missing):
    wrapper = script(tmp_path / "wrapper", "#!/opt/missing/sh\n")
    path = script(tmp_path / "start", line.format(wrapper=wrapper) + "\n")
    assert missing_interpreter(path) == missing
