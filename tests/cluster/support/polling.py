"""Waits for tests that start their daemons without the harness."""

import socket
import time

from tests.cluster.support.harness import TIMEOUT_S


def wait_for(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


def is_listening(path):
    """Whether a Unix socket accepts connections. Its file alone can be left by a killed daemon."""
    with socket.socket(socket.AF_UNIX) as client:
        return client.connect_ex(str(path)) == 0
