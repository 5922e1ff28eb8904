"""Actions of the OCF resource agent (`share/ocf/array`), which runs an array on this node.

The agent checks this host, not the committed state, to see whether the array runs. A kernel array
outlives its daemon, and a rebooted node stays listed as running until the writer notices.
"""

import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from mdcluster.control.client import Client, RefusedError, socket_path
from mdcluster.control.errors import ControlError, NoDaemonError
from mdcluster.control.protocol import Reply
from mdcluster.control.verbs import AssembleArgs, Scope, StopArgs, Verb
from mdcluster.core.model.reasons import Code
from mdcluster.host.devnames import kernel_names
from mdcluster.tools import queries
from mdcluster.tools.cli import values
from mdcluster.tools.commands.changes import new_proposal_id
from mdcluster.tools.output import one_line
from mdcluster.tools.render.health import describe_wait

SUCCESS, ERR_GENERIC, ERR_CONFIGURED, NOT_RUNNING = 0, 1, 6, 7
RETRY_S = 0.5
STOP_COMMIT_WAIT_S = 4.0
"""Minimum wait for the cluster to commit a stop, even if the array has already stopped here."""
SYS_BLOCK = Path("/sys/block")


class ResourceAgent:
    """The OCF actions for one array. An action raises ControlError to request a retry."""

    def __init__(
        self, name: str, client: Client, *, start_degraded: bool, timeout_s: float = 90
    ) -> None:
        self._timeout_s = timeout_s
        self._began_s = time.monotonic()
        self._seen_running = False  # whether `stop` has ever found the array running
        self._name = name
        self._client = client
        self._start_degraded = start_degraded

    def monitor(self) -> int:
        try:
            array = queries.detail(self._client, self._name)
        except (NoDaemonError, RefusedError) as error:
            unknown = isinstance(error, NoDaemonError) or error.code == Code.NOT_FOUND
            if not unknown or _runs_in_kernel(self._name):
                raise
            return NOT_RUNNING
        if array.failover:  # Pacemaker would try to stop it, fail, and fence this node.
            return NOT_RUNNING
        # Only warn. If `monitor` failed, Pacemaker would try a stop, hang, and fence this node.
        for problem in array.problems:
            print(f"WARNING: {array.health}: {one_line(describe_wait(problem))}", file=sys.stderr)
        return SUCCESS if array.nbd_uri or _runs_in_kernel(array.name) else NOT_RUNNING

    def start(self) -> int:
        array = queries.detail(self._client, self._name)
        known = array.name
        if array.failover:
            cure = f"delete this resource, or run mdcadm --failover-remove {known}"
            cure += ", which stops its services and guests"
            return _fail(ERR_CONFIGURED, f"{known} is managed by its failover; {cure}")
        if known != self._name:  # Refuse an alias: without a daemon, only the real name is found.
            return _fail(ERR_CONFIGURED, f"{self._name} is an alias; set array={known}")
        run = self._start_degraded
        args = AssembleArgs(
            new_proposal_id(), self._name, run=run, scope=Scope.NODE, run_after_wait=not run
        )
        self._client.call(Verb.ASSEMBLE, args)
        return self._verify_started()

    def _verify_started(self) -> int:
        if self.monitor() != SUCCESS:
            raise ControlError(f"{self._name} does not run on this node; see mdcadm --why")
        return SUCCESS

    def stop(self) -> int:
        try:
            runs = self.monitor() == SUCCESS
            self._seen_running |= runs
            if runs or self._needs_stop_request():
                args = StopArgs(new_proposal_id(), self._name, Scope.NODE)
                with Client(self._client.path, reconnect_timeout_s=0) as client:
                    client.call(Verb.STOP, args, self._on_stop_progress)
        except ControlError:
            if not self._is_stopped():  # Ignore the error if possible: a failed stop means fencing.
                raise
        if self.monitor() == SUCCESS:
            raise ControlError(f"{self._name} still runs on this node; see mdcadm --why")
        return SUCCESS

    def _on_stop_progress(self, reply: Reply) -> None:
        """Handle the daemon's progress reply to a stop: give up once the array has stopped here or
        time is up. Committing the stop may need a quorum or fencing, and so outlast Pacemaker's
        timeout. The daemon then finishes the stop alone."""
        waited_s = time.monotonic() - self._began_s
        if waited_s >= STOP_COMMIT_WAIT_S and (waited_s >= self._timeout_s or self._is_stopped()):
            raise ControlError(f"cannot stop {self._name}: {reply.text}")

    def _is_stopped(self) -> bool:
        """Return whether the array is stopped for good. A stop can be undone until committed."""
        if self.monitor() == SUCCESS:
            return False
        with suppress(NoDaemonError):
            return not self._seen_running or queries.detail(self._client, self._name).stopped_here
        return True

    def migrate_to(self) -> int:
        """Check that the array runs here, and may also run on the migration's target.

        Pacemaker's migration of a guest can leave it running on both hosts, so an exclusive array
        refuses it. Pacemaker then stops the array, and starts it on the target.
        """
        if self.monitor() != SUCCESS:
            return _fail(ERR_GENERIC, f"{self._name} does not run on this node")
        if queries.detail(self._client, self._name).exclusive:
            cure = "remove allow-migrate from this resource"
            return _fail(ERR_GENERIC, f"{self._name} is exclusive, and cannot move live; {cure}")
        return SUCCESS

    def migrate_from(self) -> int:
        return self.start()

    def _needs_stop_request(self) -> bool:
        arrays = queries.arrays(self._client)
        # A stop must also cancel an `--activate` that is waiting for another node to be fenced.
        return any(
            a.name == self._name
            and not a.managed
            and (a.exclusive or (a.active and not a.stopped_here))
            for a in arrays
        )


def _runs_in_kernel(name: str) -> bool:
    for device in kernel_names(name):
        with suppress(FileNotFoundError):
            if (SYS_BLOCK / device / "md/metadata_version").read_text() == "external:mdcluster\n":
                return True
    return False


def main(action: str) -> int:
    try:
        name = _array_name()
    except values.UsageError as error:
        # No array with an invalid name can run. Pacemaker would fence this host if `stop` failed.
        return SUCCESS if action == "stop" else _fail(ERR_CONFIGURED, f"parameter array: {error}")
    if action == "validate-all":
        return SUCCESS
    degraded = _ocf_parameter("start_degraded").lower() in ("true", "yes", "on", "1")
    timeout = _ocf_parameter("CRM_meta_timeout")
    limit_s = 0.75 * (int(timeout) / 1000 if timeout.isdecimal() else 20)
    with Client(socket_path(_ocf_parameter("socket")), reconnect_timeout_s=0) as client:
        agent = ResourceAgent(name, client, start_degraded=degraded, timeout_s=limit_s)
        actions = (agent.start, agent.stop, agent.monitor, agent.migrate_to, agent.migrate_from)
        return _retry({one.__name__: one for one in actions}[action], limit_s)


def _array_name() -> str:
    if not _ocf_parameter("array"):
        raise values.UsageError("it is missing; example: array=data")
    name = values.array_name(_ocf_parameter("array"))
    values.check_new_name(name)
    return name


def _retry(action: Callable[[], int], limit_s: float) -> int:
    """Retry `action` for up to `limit_s`, to outlast an election or a daemon restart."""
    deadline_s = time.monotonic() + limit_s
    while True:
        try:
            return action()
        except ControlError as error:
            if time.monotonic() + RETRY_S >= deadline_s:
                return _fail(ERR_GENERIC, str(error))
        time.sleep(RETRY_S)


def _ocf_parameter(name: str) -> str:
    return os.environ.get(f"OCF_RESKEY_{name}", "")


def _fail(code: int, text: str) -> int:
    print(f"ocf-exit-reason:{one_line(text)}", file=sys.stderr)
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
