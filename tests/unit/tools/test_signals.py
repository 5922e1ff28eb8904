"""A signal ends mdcadm even if it arrives inside a finalizer, where Python drops exceptions."""

import subprocess
import sys

import pytest

PROGRAM = """
import signal, sys, time
from mdcluster.tools import mdcadm

class Garbage:
    def __del__(self):
        signal.raise_signal(signal.SIGTERM)

def run(*_):
    signal.signal(signal.SIGTERM, {handler})
    Garbage()
    time.sleep(30)
    return 99

mdcadm._run = run
sys.exit(mdcadm.main([]))
"""


@pytest.mark.parametrize(
    ("handler", "code"), [("signal.default_int_handler", 130), ("lambda *_: sys.exit(0)", 0)]
)
def test_a_signal_inside_a_finalizer_is_not_lost(handler, code):
    command = [sys.executable, "-c", PROGRAM.format(handler=handler)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, "Traceback" in done.stderr) == (code, False)
