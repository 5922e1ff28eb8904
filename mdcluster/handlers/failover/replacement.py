"""The replacement of an agent that runs other code than the installed one, as after an upgrade.

* No service notices it. The agent is ended only while it merely watches, and the next agent goes
  on from the saved report, as it does after a crash.
* The service lease stays enforced, because enough of it is left for the next agent to start.
* The next agent starts even if the daemon dies: systemd restarts the unit, and without systemd the
  next agent is launched before the old one is ended.
* Only the process at the other end of the daemon's connection is signalled.
* There is no loop. The agent is compared with the installed code, not with the running daemon's,
  and a daemon replaces at most one agent.
"""

import asyncio
import logging
import os
import select
import signal
import socket
from typing import Final

from mdcluster.control.credentials import peer_pid
from mdcluster.core.model.failover import Action, ServiceState
from mdcluster.failover.model.installation import is_outdated
from mdcluster.failover.model.records import Assignment, Job, Plan, Progress, Report
from mdcluster.handlers.failover.launcher import Launcher
from mdcluster.host import linux_calls
from mdcluster.scheduling.clock import boottime_ms

log = logging.getLogger("mdcluster.daemon")

LEASE_LEFT_MIN_MS: Final = 3000
POLL_S: Final = 0.25
STEADY_POLLS: Final = 4
"""How many polls in a row must find the runs steady and leased. The report does not show a pause,
so the agent needs this time to resume the services after a late renewal."""


class Replacer:
    def __init__(self, launcher: Launcher) -> None:
        self._launcher, self._mailbox = launcher, launcher.mailbox
        self._has_replaced = False

    async def replace_if_outdated(self, agent: socket.socket) -> None:
        """Wait for a safe moment, and replace the agent at the other end of this connection.

        The caller cancels the wait when the connection ends.
        """
        pid, steady_polls = peer_pid(agent), 0
        while not self._has_replaced and is_outdated(self._mailbox, pid):
            plan, report = self._mailbox.plan(), self._mailbox.report()
            left_ms = self._mailbox.lease_ms() - boottime_ms()
            is_idle = all(run.state is ServiceState.DOWN for run in report.runs)
            is_calm = is_steady(plan, report) and (is_idle or left_ms > 0)
            steady_polls = steady_polls + 1 if is_calm else 0
            if steady_polls > STEADY_POLLS and (is_idle or left_ms >= LEASE_LEFT_MIN_MS):
                self._has_replaced = True
                try:
                    self._replace(agent, pid)
                except OSError as error:
                    log.error("cannot replace the failover agent: %s", error)
            await asyncio.sleep(POLL_S)

    def _replace(self, agent: socket.socket, pid: int) -> None:
        pidfd = linux_calls.pidfd_open(pid)
        try:
            # While the connection is open, the agent lives, so nobody else has got its ID.
            if not _has_hung_up(agent):
                log.info("replacing the failover agent, which is not the installed version")
                self._launcher.launch_successor()
                linux_calls.pidfd_send_signal(pidfd, signal.SIGTERM)
        finally:
            os.close(pidfd)


def is_steady(plan: Plan, report: Report) -> bool:
    """Return whether the agent has carried out the whole plan, and only watches the services."""
    jobs = {(job.group, job.epoch): job for job in plan.jobs}
    runs = {(run.job.group, run.job.epoch): run for run in report.runs}
    if plan.reboot_reason or report.is_leaving or jobs.keys() - runs.keys():
        return False
    return all(
        run.state is ServiceState.DOWN or (key in jobs and _is_watched(run, jobs[key]))
        for key, run in runs.items()
    )


def _is_watched(run: Progress, job: Job) -> bool:
    is_running = run.is_started and job.action is run.job.action is Action.RUN
    is_changing = run.change is not None or job.revision > run.job.revision
    return is_running and not is_changing and not _is_in_move(run, job.assignment)


def _is_in_move(run: Progress, assignment: Assignment) -> bool:
    if assignment.share is None:
        return not assignment.may_change or bool(run.duty.in_transit)
    return run.duty.turn != assignment.turn or bool(assignment.share.moving)


def _has_hung_up(connection: socket.socket) -> bool:
    if connection.fileno() < 0:
        return True
    poll = select.poll()
    poll.register(connection, select.POLLRDHUP)
    return bool(poll.poll(0))
