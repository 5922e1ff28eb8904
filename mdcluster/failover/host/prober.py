"""The one child process that makes the calls with which the agent tests its file systems.

* A call that waits for held I/O delays no other call, because each has its own thread.
* It does not keep a crashed agent from being replaced, because that thread is not the agent's.
  The child ends when its input is closed.
* The child uses a mount only during a call. `abandon` kills the child for an unmount, which ends
  every wait that the kernel allows to end.
"""

import asyncio
import logging
import os
import subprocess
import sys
from itertools import count
from typing import IO, Final, NamedTuple, cast

from mdcluster.host import linux_calls

log = logging.getLogger("mdcluster.daemon")

PROGRAM: Final = """\
import _thread, posix, sys

def probe(serial, call, point):
    try:
        getattr(posix, call.decode())(point, "trusted.mdcluster.absent")
        code = 0
    except OSError as error:
        code = error.errno
    posix.write(1, b"%s %d\\n" % (serial, code))

try:
    for line in sys.stdin.buffer:
        _thread.start_new_thread(probe, tuple(line[:-1].split(b" ", 2)))
finally:
    posix._exit(0)
"""


class _Probe(NamedTuple):
    point: str
    answer: asyncio.Future[int | None]


class Prober:
    def __init__(self) -> None:
        self._child: _Child | None = None

    async def probe(self, call: str, point: str) -> int | None:
        """Have the child make `call`, which is getxattr or removexattr, on the mount point `point`.

        The call names an extended attribute that does not exist. Return the call's errno, or 0.
        Return None if the child has ended or cannot start.
        """
        try:
            if not self._child or self._child.has_ended:
                self._child = _Child()
        except OSError as error:
            log.warning("cannot test the file system on %s: %s", point, error)
            return None
        return await self._child.ask(call, point)

    def abandon(self, point: str) -> None:
        """Cancel the unanswered probes of this mount point, and kill the child if there were any.

        The unanswered probes of other mount points then return None.
        """
        if self._child and self._child.cancel(point):
            self._child.end()


class _Child:
    def __init__(self) -> None:
        self.has_ended = False
        self.process = subprocess.Popen(
            (sys.executable, "-ISc", PROGRAM),
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={},
            cwd="/",
            start_new_session=True,
        )
        self._requests = cast("IO[bytes]", self.process.stdin)
        self._answers = cast("IO[bytes]", self.process.stdout)
        self._calls: dict[int, _Probe] = {}
        self._serials = count()
        self._partial_line = b""
        self._loop = asyncio.get_running_loop()
        self._pidfd = linux_calls.pidfd_open(self.process.pid)
        os.set_blocking(self._requests.fileno(), False)
        self._loop.add_reader(self._answers, self._read_answers)
        self._loop.add_reader(self._pidfd, self._reap)

    def ask(self, call: str, point: str) -> asyncio.Future[int | None]:
        serial, answer = next(self._serials), self._loop.create_future()
        self._calls[serial] = _Probe(point, answer)
        try:
            os.write(self._requests.fileno(), os.fsencode(f"{serial} {call} {point}\n"))
        except OSError:  # The child has ended, or has long ceased to read.
            self.end()
        return answer

    def cancel(self, point: str) -> bool:
        """Cancel the unanswered calls for this mount point, and return whether there were any."""
        answers = [one.answer for one in self._calls.values() if one.point == point]
        for answer in answers:
            answer.cancel()
        return bool(answers)

    def end(self) -> None:
        """Kill the child, but do not wait for it, since one of its threads may hang."""
        if self.has_ended:
            return
        self.has_ended = True
        self.process.kill()
        self._loop.remove_reader(self._answers)
        self._requests.close()
        self._answers.close()
        for serial in [*self._calls]:
            self._answer(serial, None)

    def _read_answers(self) -> None:
        if not (data := self._answers.read(1 << 16)):
            self.end()
            return
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        for line in lines:
            self._answer(*map(int, line.split()))

    def _answer(self, serial: int, code: int | None) -> None:
        if not (answer := self._calls.pop(serial).answer).done():
            answer.set_result(code)

    def _reap(self) -> None:
        self._loop.remove_reader(self._pidfd)
        os.close(self._pidfd)
        self.process.wait()
