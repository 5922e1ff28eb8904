"""A server that does the work of the mock's virsh, since a new Python costs twenty times more.

`virsh` is a shell script, so it is still a process that can hang and be killed. It sends its PID
through a FIFO, and waits for its exit code. An idle worker takes the arguments, environment and
streams of that process from /proc, and runs `mock_virsh.py`. If the script is killed meanwhile, so
is the worker. Guests and the hook are forks of a worker.

Each worker serves one host. While it works, its command line has that host's root, as do those of
its children. So a test can find a host's processes, and cut its power.
"""

import os
import select
import signal
import socket
import subprocess
import sys
import traceback
from contextlib import suppress
from functools import cache, partial

from tests.support import mock_virsh

# A here-document is the only pipe that a shell makes without a fork. /proc cannot open a socket.
CLIENT = """#!/bin/sh
if [ -S /dev/stdin ]; then cat | "$0" "$@"; exit; fi
exec 3<<END

END
exec 4<>/proc/self/fd/3 5<&0 6>&1 7>&2
read -r code <&4
echo $$ >{requests} && read -r code <&4 && exit "$code"
"""
ANSWER_FD, STREAM_FDS = 4, (5, 6, 7)
IDLE_WORKERS_MAX = 16
TITLE_ROOM = "." * 1000
"""The server's last argument. Its descendants overwrite it with their command lines."""


def words_of(path):
    with open(path, "rb") as file:
        return os.fsdecode(file.read()).split("\0")[:-1]


def exit_code_of(work, *arguments):
    """Run `work` as the interpreter runs a program."""
    try:
        work(*arguments)
    except SystemExit as end:
        print(end, file=sys.stderr)
    except Exception:  # noqa: BLE001
        traceback.print_exc()
    else:
        return 0
    finally:
        with suppress(OSError):
            sys.stdout.flush()
    return 1


def fork(work, streams):
    """Return the PID of a child that runs `work`, and has no other descriptors than `streams`."""
    sys.stdout.flush()
    if pid := os.fork():
        return pid
    for target, source in enumerate(streams):
        os.dup2(source, target)
    os.closerange(3, 1024)
    os._exit(exit_code_of(work))


@cache
def command_line_addresses():
    with open("/proc/self/stat", "rb") as file:
        return [*map(int, file.read().rpartition(b")")[2].split()[45:47])]


def set_command_line(*words):
    start, end = command_line_addresses()
    with open("/proc/self/mem", "r+b", buffering=0) as memory:
        memory.seek(start)
        memory.write(os.fsencode("\0".join(words))[: end - start - 1].ljust(end - start, b"\0"))


def fork_guest(name, answering):
    def run():
        os.setsid()  # A frozen guest in its session would get SIGHUP when the worker ends.
        set_command_line("mock-qemu", mock_virsh.ROOT, "-name", mock_virsh.name_option(name))
        mock_virsh.run_guest(name)

    with open(os.devnull, "rb") as null, open(f"{mock_virsh.ROOT}/mock/log", "ab") as log:
        fork(run, (null.fileno(), answering, log.fileno()))


@cache
def compiled(text):
    return compile(text, "hook", "exec")


def code_of(path):
    with open(path, "rb") as file:
        return compiled(file.read())


def fork_hook(client, argv, xml, env):
    def run():
        os.environ.clear()
        os.environ.update(dict(x.split("=", 1) for x in words_of(f"{client}/environ")) | env)
        sys.argv, sys.stdin = argv, open(0)  # noqa: SIM115
        exec(code_of(argv[0]), {"__name__": "__main__"})

    directory, flags = f"{mock_virsh.ROOT}/mock", os.O_RDWR | os.O_CREAT | os.O_TRUNC
    streams = []
    for _ in range(3):
        streams.append(os.open(path := f"{directory}/.hook-{os.getpid()}", flags, 0o600))
        os.unlink(path)
    os.pwrite(streams[0], xml.encode(), 0)
    code = os.waitstatus_to_exitcode(os.waitpid(fork(run, streams), 0)[1])
    output, errors = (os.pread(fd, 1 << 24, 0).decode() for fd in streams[1:])
    for fd in streams:
        os.close(fd)
    return subprocess.CompletedProcess(argv, code, output, errors)


def act_for(client):
    for target, source in enumerate(STREAM_FDS):
        flags = os.O_WRONLY | os.O_APPEND if target else os.O_RDONLY
        os.dup2(os.open(f"{client}/fd/{source}", flags), target)
    sys.stdin, sys.stdout = open(0, closefd=False), open(1, "w", closefd=False)  # noqa: SIM115
    os.chdir(f"{client}/cwd")
    _shell, _script, *words = words_of(f"{client}/cmdline")
    mock_virsh.run_hook = partial(fork_hook, client)
    mock_virsh.virsh(words)


def work(root):
    """Act for each client that the server names on the standard input, and send the exit code."""
    os.setpgid(0, 0)
    server, null, own_pid = os.dup(0), os.open(os.devnull, os.O_RDWR), os.getpid()
    while client := os.read(server, 32):
        mock_virsh.ROOT = root
        set_command_line("mock-virsh", root)
        code = exit_code_of(act_for, client.decode())
        if os.getpid() != own_pid:
            return  # A migration's job has crashed.
        set_command_line("mock-virsh")
        for stream in range(3):
            os.dup2(null, stream)
        os.closerange(null + 1, 1024)
        os.write(server, b"%d\n" % code)
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass


class Worker:
    def __init__(self, root):
        self.root = root
        self.channel, theirs = socket.socketpair()
        with theirs:
            self.pid = fork(partial(work, root), [theirs.fileno()])

    @property
    def is_alive(self):
        return not os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)

    def exit_code(self):
        """Return the line for the client, or nothing if the worker has been killed."""
        with suppress(ConnectionError):
            return self.channel.recv(32)
        return b""

    def kill(self):
        os.kill(self.pid, signal.SIGKILL)
        with suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)
        self.channel.close()


def serve(requests):
    """Serve until the standard input can be read."""
    idle, busy, events = [], {}, select.poll()
    events.register(0, select.POLLIN)
    events.register(requests, select.POLLIN)

    def begin(client):
        try:
            root = os.path.dirname(words_of(f"{client}/cmdline")[1])
            answer = os.open(f"{client}/fd/{ANSWER_FD}", os.O_WRONLY)
        except OSError, IndexError:
            return  # It has been killed already.
        if worker := next((x for x in reversed(idle) if x.root == root and x.is_alive), None):
            idle.remove(worker)
        busy[answer] = worker = worker or Worker(root)
        with suppress(ConnectionError):
            worker.channel.send(client.encode())
        events.register(worker.channel, select.POLLIN)
        events.register(answer, 0)  # A pipe without a reader reports an error.

    def end(answer, code):
        events.unregister(answer)
        events.unregister((worker := busy.pop(answer)).channel)
        idle.append(worker) if code else worker.kill()
        with suppress(BrokenPipeError):
            os.write(answer, code or b"1\n")
        os.close(answer)
        if len(idle) > IDLE_WORKERS_MAX:
            idle.pop(0).kill()

    while 0 not in (ready := dict(events.poll())):
        for answer, worker in [*busy.items()]:
            if worker.channel.fileno() in ready:
                end(answer, worker.exit_code())
            elif answer in ready:
                end(answer, b"")
        for pid in os.read(requests, 1 << 16).split() if requests in ready else ():
            begin(f"/proc/{int(pid)}")
    for answer in [*busy]:
        end(answer, b"")
    for worker in idle:
        worker.kill()


def main():
    requests, hook = int(sys.argv[1]), sys.argv[2]
    exec(code_of(hook), {"__name__": "hook"})  # for its imports
    mock_virsh.spawn_guest = fork_guest
    serve(requests)


if __name__ == "__main__":
    main()
