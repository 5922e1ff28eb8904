"""When the daemon replaces an outdated agent. A sleeping process listens in the agent's place."""

import asyncio
import signal
import socket
import subprocess
import sys
from unittest.mock import Mock

import pytest

from mdcluster.core.model.failover import Action, Duty, ServiceState
from mdcluster.failover.model import installation
from mdcluster.failover.model.records import (
    Assignment,
    Change,
    DutyProgress,
    HostSetup,
    Job,
    Mailbox,
    Plan,
    Progress,
    Report,
    Spec,
)
from mdcluster.handlers.failover import replacement
from mdcluster.handlers.failover.replacement import Replacer, is_steady
from mdcluster.host import linux_calls
from mdcluster.scheduling.clock import boottime_ms

JOB = Job("r", 1, Action.RUN)
UP = Progress(JOB, HostSetup(), ServiceState.UP, is_started=True)
LISTENER = """
import socket, sys
server = socket.create_server(sys.argv[1], family=socket.AF_UNIX)
print(flush=True)
connection = server.accept()[0]
input()
connection.close()
print(flush=True)
input()
"""


class Rig:
    def __init__(self, mailbox, agent, connection):
        self.mailbox, self.agent, self.connection = mailbox, agent, connection
        self.launcher = Mock(mailbox=mailbox)
        self.replacer = Replacer(self.launcher)
        mailbox.write(Plan(jobs=(JOB,)))
        mailbox.write(Report((UP,)))
        mailbox.write_lease(boottime_ms() + 600_000)

    async def replace(self):
        await self.replacer.replace_if_outdated(self.connection)
        return self.launcher.launch_successor.call_count

    async def keeps_waiting(self):
        task = asyncio.create_task(self.replace())
        _, pending = await asyncio.wait([task], timeout=0.1)
        task.cancel()
        return pending and not self.launcher.launch_successor.called


@pytest.fixture
def rig(tmp_path_factory, monkeypatch):
    monkeypatch.setattr(replacement, "POLL_S", 0)
    mailbox = Mailbox(tmp_path_factory.mktemp("run"))
    mailbox.create()
    command = [sys.executable, "-ISc", LISTENER, mailbox.socket]
    with (
        subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
        ) as agent,
        socket.socket(socket.AF_UNIX) as connection,
    ):
        agent.stdout.readline()
        connection.connect(str(mailbox.socket))
        yield Rig(mailbox, agent, connection)
        agent.kill()


async def test_an_agent_with_its_predecessors_stamp_is_replaced_once(rig):
    installation.stamp_file(rig.mailbox).write_bytes(installation.stamp(rig.agent.pid + 1))
    assert await rig.replace() == 1
    assert rig.agent.wait() == -signal.SIGTERM


async def test_a_daemon_replaces_only_one_agent(rig, monkeypatch):
    monkeypatch.setattr(linux_calls, "pidfd_send_signal", Mock())
    assert (await rig.replace(), await rig.replace()) == (1, 1)


async def test_an_agent_of_the_installed_code_stays(rig):
    installation.stamp_file(rig.mailbox).write_bytes(installation.stamp(rig.agent.pid))
    assert await rig.replace() == 0


async def test_an_agent_stays_while_the_daemons_code_is_not_installed(rig, monkeypatch):
    monkeypatch.setattr(installation, "__file__", str(rig.mailbox.directory / "gone.py"))
    assert await rig.replace() == 0


async def test_an_agent_stays_if_its_successor_cannot_be_launched(rig, monkeypatch):
    monkeypatch.setattr(linux_calls, "pidfd_send_signal", send := Mock())
    rig.launcher.launch_successor.side_effect = OSError("no memory")
    await rig.replace()
    assert not send.called


async def test_a_process_that_has_hung_up_is_not_signalled(rig):
    rig.agent.stdin.write(b"\n")
    rig.agent.stdout.readline()
    assert await rig.replace() == 0


async def test_running_services_need_enough_of_their_lease(rig):
    rig.mailbox.write_lease(boottime_ms() + replacement.LEASE_LEFT_MIN_MS - 1)
    assert await rig.keeps_waiting()
    rig.mailbox.write(Report((UP._replace(state=ServiceState.DOWN),)))
    rig.mailbox.revoke_lease()
    assert await rig.replace() == 1


async def test_the_replacement_waits_for_a_start(rig):
    rig.mailbox.write(Report((UP._replace(is_started=False),)))
    assert await rig.keeps_waiting()


@pytest.mark.parametrize(
    ("plan", "report"),
    [
        (Plan(jobs=(JOB,)), Report()),
        (Plan(), Report((UP,))),
        (Plan(jobs=(JOB._replace(epoch=2),)), Report((UP,))),
        (Plan(jobs=(JOB.escalated(Action.STOP),)), Report((UP,))),
        (Plan(jobs=(JOB,)), Report((UP._replace(job=JOB.escalated(Action.ABORT)),))),
        (Plan(jobs=(JOB._replace(revision=1),)), Report((UP,))),
        (Plan(jobs=(JOB,)), Report((UP._replace(change=Change(1, Spec(), Spec())),))),
        (Plan(jobs=(JOB._replace(assignment=Assignment(1, Duty.RECEIVE)),)), Report((UP,))),
        (Plan(jobs=(JOB,)), Report((UP._replace(duty=DutyProgress(guest="web")),))),
        (Plan(jobs=(JOB,), reboot_reason="fenced"), Report((UP,))),
        (Plan(jobs=(JOB,)), Report((UP,), is_leaving=True)),
    ],
)
def test_an_agent_with_work_left_is_not_steady(plan, report):
    assert not is_steady(plan, report)
