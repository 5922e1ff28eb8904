"""A child process that reads /proc/mdstat for the daemon.

The read sleeps uninterruptibly while an error gate blocks a bitmap write. A thread in that sleep
would keep a killed daemon from exiting, yet only the next daemon could open the error gate.

The child runs as `python3 file_reader.py FD` and answers each input byte with the file's content.
"""

import os
import select
import sys

MDSTAT_MAX_BYTES = 1 << 20
LENGTH_PREFIX_BYTES = 4


def read_all(fd: int) -> bytes:
    content = b""
    while len(content) < MDSTAT_MAX_BYTES and (part := os.pread(fd, 1 << 16, len(content))):
        content += part
    return content


class ChildReader:
    """A blocking file reader that uses a child process. The child exits when its input closes."""

    def __init__(self, fd: int) -> None:
        import subprocess  # noqa: PLC0415 - the child stays small without it

        command = [sys.executable, "-I", "-S", __file__, str(fd)]
        pipe = subprocess.PIPE
        self._child = subprocess.Popen(
            command, stdin=pipe, stdout=pipe, pass_fds=[fd], start_new_session=True
        )
        self.is_reading = False

    def has_answer(self, timeout_s: float | None) -> bool:
        """Begin a read unless one is under way. Return whether `read` would return at once."""
        assert self._child.stdin is not None and self._child.stdout is not None
        if not self.is_reading:
            os.write(self._child.stdin.fileno(), b"\n")
            self.is_reading = True
        ready = select.poll()
        ready.register(self._child.stdout, select.POLLIN)
        return bool(ready.poll(None if timeout_s is None else timeout_s * 1000))

    def read(self) -> bytes:
        assert self._child.stdout is not None
        self.has_answer(None)
        self.is_reading = False
        header = self._child.stdout.read(LENGTH_PREFIX_BYTES)
        if len(header) < LENGTH_PREFIX_BYTES:
            raise OSError("its reader has ended")
        return self._child.stdout.read(int.from_bytes(header))

    def close(self) -> None:
        """Kill the child without waiting, because it may be stuck in a read."""
        assert self._child.stdin is not None
        self._child.stdin.close()
        self._child.kill()


if __name__ == "__main__":
    try:
        while os.read(0, 1):
            data = read_all(int(sys.argv[1]))
            sys.stdout.buffer.write(len(data).to_bytes(LENGTH_PREFIX_BYTES) + data)
            sys.stdout.buffer.flush()
    except OSError:
        os._exit(1)
