"""The request loop of `mdclusterd --provision`, on standard input and output."""

import fcntl
import json
import logging
import os
import signal
import sys
from contextlib import suppress
from typing import TextIO

from tenacity import RetryCallState, Retrying, retry_if_exception_type, stop_after_delay, wait_fixed

from mdcluster.control.json_records import to_json
from mdcluster.control.provision import GREETING, ProvisionOp, SetupError
from mdcluster.daemon.provision.host import LocalHost
from mdcluster.errors import MdclusterError
from mdcluster.version import VERSION

LOCK_WAIT_S = 300
"""How long to wait for the `--provision` process of an interrupted set-up to finish its request."""


def serve(host: LocalHost) -> int:
    logging.disable()  # The self-test would log the errors that it injects.
    for number in (signal.SIGINT, signal.SIGHUP):  # Stop only when the input ends.
        signal.signal(number, signal.SIG_IGN)
    with suppress(BrokenPipeError), open(os.dup(1), "w", encoding="utf-8") as replies:
        os.dup2(2, 1)  # Send stray prints to stderr, where they cannot be mistaken for replies.
        _send(replies, GREETING + VERSION)
        lock = None
        for line in sys.stdin:
            try:
                lock = _lock_provisioning(host) if lock is None else lock
                request = json.loads(line)
                reply = {
                    "result": to_json(getattr(host, ProvisionOp(request["op"]))(**request["args"]))
                }
            except (MdclusterError, OSError) as error:
                reply = {"error": str(error)}
            except (ValueError, KeyError, TypeError) as error:
                reply = {"error": f"bad request ({error}); this mode is for mdcadm --setup"}
            _send(replies, json.dumps(reply))
    return 0


def _send(replies: TextIO, line: str) -> None:
    print(line, file=replies, flush=True)


def _report_lock_wait(state: RetryCallState) -> None:
    if state.attempt_number == 10:
        print(f"mdclusterd: {os.uname().nodename}: waiting for another set-up", file=sys.stderr)


def _lock_provisioning(host: LocalHost) -> int:
    run_dir = host.settings.paths.run_dir
    run_dir.mkdir(mode=0o755, parents=True, exist_ok=True)
    fd = os.open(run_dir / "provision.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    retrying = Retrying(
        retry=retry_if_exception_type(BlockingIOError),
        wait=wait_fixed(0.2),
        stop=stop_after_delay(LOCK_WAIT_S),
        before_sleep=_report_lock_wait,
        reraise=True,
    )
    try:
        retrying(fcntl.flock, fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise SetupError(
            "another set-up is running on this host, or the host is listed under two names"
        ) from None
    return fd
