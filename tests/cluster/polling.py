"""A wait for tests that start their daemons without the harness."""

import time

LIMIT_S = 90


def wait_for(condition):
    deadline = time.monotonic() + LIMIT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)
