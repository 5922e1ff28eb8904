"""A user's terminal, for tests that run the manual's commands word for word."""

import os
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.polling import wait_for


class UserShell:
    """A shell that has run `setup`, with nothing of the test environment in its PATH."""

    def __init__(self, home, setup):
        self.home, self.setup = home, setup
        self.options = {"env": {"HOME": str(home), "PATH": os.defpath}, "cwd": home}

    def attempt(self, command):
        """Return the finished process, with both output streams in its `stdout`."""
        script = ["sh", "-ec", f"exec 2>&1\n{self.setup}\n{command}"]
        return subprocess.run(
            script, capture_output=True, text=True, timeout=TIMEOUT_S, check=False, **self.options
        )

    def run(self, command):
        done = self.attempt(command)
        assert done.returncode == 0, f"{command}: {done.stdout}"
        return done.stdout

    @contextmanager
    def running(self, command, until):
        """Yield the process and its output once `until` is printed. Send SIGINT afterwards."""
        with tempfile.NamedTemporaryFile(dir=self.home) as file:
            script = ["sh", "-ec", f"{self.setup}\nexec {command}"]
            process = subprocess.Popen(script, stdout=file, stderr=file, **self.options)
            output = Path(file.name).read_text
            try:
                wait_for(lambda: until in output() or process.poll() is not None)
                assert until in output()
                yield process, output()
                process.send_signal(signal.SIGINT)
                process.wait(TIMEOUT_S)
            finally:
                process.kill()
                process.wait()
