"""Waiting for arrays at boot: `mdcadm --wait-ready` and `--activate --timeout`."""

import os
import re
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from mdcluster.control.arrays import ArrayDetail, WaitInfo
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.errors import ControlError
from mdcluster.control.failover import state_text
from mdcluster.control.status import ClusterStatus, WhyData
from mdcluster.control.verbs import ActivateArgs, NoArgs, Verb
from mdcluster.core.model.reasons import Code
from mdcluster.core.model.waits import WaitCause
from mdcluster.host.devnames import kernel_names
from mdcluster.host.sdnotify import SystemdNotifier
from mdcluster.tools import queries
from mdcluster.tools.cli import values
from mdcluster.tools.cli.command import Command
from mdcluster.tools.commands.changes import new_proposal_id
from mdcluster.tools.output import Output, array_link, one_line, waiting_text
from mdcluster.tools.render.health import describe_wait

DEFAULT_TIMEOUT = "90"
POLL_S = 0.5
WHY_QUERY_INTERVAL_S = 2.0
"""Interval between `--why` queries. It is long because each query involves every node."""
REPLY_TIMEOUT_S = 5.0
RETRY_S = 2.0
_TRANSIENT_CODES = (
    Code.NO_WRITER,
    Code.BUSY,
    Code.PREPARE_FAILED,
    Code.UNAVAILABLE,
    Code.OUTCOME_UNKNOWN,
)
SYS_BLOCK = Path("/sys/block")
_NOT_READY_CAUSES = (
    WaitCause.CATCHING_UP,
    WaitCause.LEAVING,
    WaitCause.LEFT,
    WaitCause.HUNG,
    WaitCause.LEASE,
)
_CLUSTER_WIDE_CAUSES = (
    WaitCause.WRITER,
    WaitCause.LEASE,
    WaitCause.REFUSED,
    WaitCause.VOTE,
    WaitCause.STATE_DIRECTORY,
)


def run(command: Command, path: str, output: Output) -> int:
    """Run `--wait-ready`. Return 0 once all arrays are ready, or 1 at the timeout."""
    timeout = command.options.get("timeout", DEFAULT_TIMEOUT)
    timeout_s = _parse_timeout_s(timeout)
    notifier = SystemdNotifier()
    began_s = explain_s = time.monotonic()
    shown: set[object] = set()
    with Client(path, silence_timeout_s=REPLY_TIMEOUT_S, reconnect_timeout_s=0) as client:
        while True:
            expired = time.monotonic() - began_s >= timeout_s
            explain = expired or time.monotonic() >= explain_s
            waiting = _current_waits(command.named_devices, client, explain=explain)
            if expired or not waiting:
                break
            if explain:
                for wait in waiting:
                    if wait.key not in shown:
                        output.info(f"waiting: {describe_wait(wait)}")
                notifier.notify(f"STATUS={one_line('; '.join(map(describe_wait, waiting)))}")
                shown, explain_s = (
                    {wait.key for wait in waiting},
                    time.monotonic() + WHY_QUERY_INTERVAL_S,
                )
            time.sleep(POLL_S)
    for wait in waiting:
        output.error(f"not ready after {timeout_s:g} s: {describe_wait(wait)}")
    if not waiting:
        notifier.notify("STATUS=ready")
    if command.has("json"):
        waited_ms = int((time.monotonic() - began_s) * 1000)
        output.print_json({"ready": not waiting, "waited_ms": waited_ms, "waiting": waiting})
    return int(bool(waiting))


def local_device(array: ArrayDetail) -> str:
    """Return the array's NBD URI or block device on this host, or "" if it does not run here.
    This ignores `array.running`, which lists a rebooted node until the cluster notices."""
    if array.nbd_uri:
        return array.nbd_uri
    for name in kernel_names(array.name):
        md = SYS_BLOCK / name / "md"
        with suppress(OSError):
            ours = (md / "metadata_version").read_text() == "external:mdcluster\n"
            active = (md / "array_state").read_text() not in ("clear\n", "inactive\n")
            # md reports size 0 for an array that runs only to resync and serves no I/O.
            if ours and active and int((md.parent / "size").read_text()):
                return f"/dev/{name}"
    return ""


def _parse_timeout_s(text: str) -> float:
    if text == "infinity":
        return float(text)
    return values.parse_count(text.removesuffix("s"), "seconds for --timeout", 0, digits_max=6)


def activate(command: Command, path: str, output: Output) -> int:
    """Run `--activate --timeout`, retrying while the daemon or the quorum is missing at boot."""
    deadline_s = time.monotonic() + _parse_timeout_s(command.options["timeout"])
    notifier, shown, results = SystemdNotifier(), set[str](), list[dict[str, str]]()

    def waiting(text: str) -> None:
        if time.monotonic() >= deadline_s:
            raise TimeoutError(text)
        if text and (key := re.sub(r"\d+", "#", text)) not in shown:
            shown.add(key)
            output.info(waiting_text(text))
            notifier.notify(f"STATUS={one_line(text)}")

    for name in command.named_devices:
        result = {"action": "activate", "array": name, "state": "done", "text": ""}
        try:
            _activate(name, command, path, waiting)
            output.info(f"activated {array_link(name)} on this node")
        except (RefusedError, TimeoutError) as error:
            late = isinstance(error, TimeoutError)
            text = f"timed out: {error}; --deactivate cancels the request" if late else str(error)
            code = error.code if isinstance(error, RefusedError) else Code.OUTCOME_UNKNOWN
            result |= {"state": "refused", "text": text, "code": code}
            output.error(text)
        results.append(result)
    if command.has("json"):
        output.print_json({"results": results})
    return int(any(result["state"] != "done" for result in results))


def _activate(name: str, command: Command, path: str, waiting: Callable[[str], None]) -> None:
    while True:
        migrate, after_wait = command.has("migrate"), command.has("run-after-wait")
        args = ActivateArgs(new_proposal_id(), name, migrate, run_after_wait=after_wait)
        has_lease = False
        try:
            with Client(path, reconnect_timeout_s=0) as client:
                has_lease = bool(queries.status(client).io_lease_ms_left)
                client.call(Verb.ACTIVATE, args, lambda reply: waiting(reply.text))
            return
        except ControlError as error:
            if isinstance(error, RefusedError) and has_lease and error.code not in _TRANSIENT_CODES:
                raise
            waiting(str(error))
        time.sleep(RETRY_S)


def _current_waits(names: tuple[str, ...], client: Client, *, explain: bool) -> list[WaitInfo]:
    try:
        status = queries.status(client)
        found = [wait for name in names if (wait := _why_not_ready(name, status, client))]
        if found and explain:
            subjects = {wait.subject for wait in found}
            causes = client.query(Verb.WHY, NoArgs(), WhyData).waiting
            found += [w for w in causes if w.subject in subjects or w.cause in _CLUSTER_WIDE_CAUSES]
    except ControlError as error:
        return [WaitInfo("mdclusterd", str(error), cause="daemon")]
    return list({wait.key: wait for wait in found}.values())


def _why_not_ready(name: str, status: ClusterStatus, client: Client) -> WaitInfo | None:
    try:
        array = queries.detail(client, name)
    except RefusedError as error:
        if error.code != Code.NOT_FOUND:
            raise
        return WaitInfo(name, str(error), cause=WaitCause.UNKNOWN)
    if not status.writer or status.io_lease_ms_left == 0:
        return WaitInfo(array.name, "this node has no I/O lease", cause=WaitCause.LEASE)
    if array.stopped_here or not local_device(array):
        text = "the array is not running on this node"
        text += f"; its failover is {state_text(array.failover)}" if array.failover else ""
        return WaitInfo(array.name, text, cause=WaitCause.NOT_RUNNING)
    if not array.nbd_uri and not os.path.exists(link := array_link(array.name)):
        return WaitInfo(array.name, f"{link} does not exist yet", cause=WaitCause.NOT_RUNNING)
    return next((wait for wait in array.waiting if wait.cause in _NOT_READY_CAUSES), None)
