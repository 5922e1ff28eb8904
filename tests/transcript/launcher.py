"""Runs one release's `mdcadm` for each JSON request on stdin, and reports what a user would see.

Each command is a fork, because the imports would take most of its time. Its answers are typed
ahead, so that no question can hang. The answers that it has consumed count its questions.
"""

import gc
import json
import os
import select
import signal
import sys
from contextlib import suppress

from mdcluster.tools import mdcadm
from mdcluster.tools.cli.actions import ACTIONS

ANSWER, ANSWERS, END = b"n\n", 8, b"end\n"


def become_mdcadm(words, descriptors, timeout_s):
    for target, source in enumerate(descriptors):
        os.dup2(source, target)
    # The inherited streams remember whether their former files were terminals, or could seek.
    sys.stdin, sys.stdout, sys.stderr = os.fdopen(0), os.fdopen(1, "w"), os.fdopen(2, "w", 1)
    signal.alarm(timeout_s)
    code = mdcadm.main(words)
    sys.stdout.flush()
    os._exit(code)  # An orderly exit would take longer than most commands.


def open_input(mode):
    """Return the end for typing and the end for reading. Each read gets one line."""
    return os.pipe2(os.O_DIRECT)[::-1] if mode == "pipe" else os.openpty()


def read_outputs(pid, descriptors, is_endless):
    """Read until the command ends. An endless one is killed after its first line."""
    texts, unfinished = dict.fromkeys(descriptors, b""), set(descriptors)
    while unfinished:
        for fd in select.select(unfinished, [], [])[0]:
            data = b""
            with suppress(OSError):  # A terminal reports its end as EIO.
                data = os.read(fd, 65536)
            texts[fd] += data
            if not data:
                unfinished.remove(fd)
                os.close(fd)
        if is_endless and any(x in texts[descriptors[0]] for x in (b"\n", b"\x1b")):
            os.kill(pid, signal.SIGKILL)
    return [text.decode(errors="replace") for text in texts.values()]


def run(words, mode, is_endless, timeout_s):
    keyboard, stdin = open_input(mode)
    (out, stdout), (err, stderr) = (os.pipe() if mode == "pipe" else os.openpty() for _ in range(2))
    unread = [] if is_endless else [ANSWER] * ANSWERS + [END]
    for line in unread:
        os.write(keyboard, line)
    if not (pid := os.fork()):
        become_mdcadm(words, (stdin, stdout, stderr), timeout_s)
    os.close(stdout)
    os.close(stderr)
    printed, errors = read_outputs(pid, (out, err), is_endless)
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    os.write(keyboard, END)  # The command may have read everything.
    left = 0 if is_endless else len(list(iter(lambda: os.read(stdin, 64), END)))
    os.close(keyboard)
    os.close(stdin)
    code = "crash" if "Traceback (most" in errors else code
    return {"exit": code, "questions": unread.count(ANSWER) - left, "out": printed, "err": errors}


if __name__ == "__main__":
    for action in ACTIONS.values():
        action.load_function()
    gc.freeze()
    for request in sys.stdin:
        print(json.dumps(run(**json.loads(request))), flush=True)
