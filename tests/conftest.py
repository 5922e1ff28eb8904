"""Set-up for all test tiers, so that results depend neither on machine load nor on the shell."""

import gc
import os
import signal
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

pytest.register_assert_rewrite("tests.support")

settings.register_profile(
    "mdcluster", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("mdcluster")

# A shell starts background jobs with SIGINT ignored, and the tests' child processes inherit this.
signal.signal(signal.SIGINT, signal.default_int_handler)

os.environ["PATH"] = ":".join(
    [f"{Path(__file__).parent}/support/physical_host", *os.get_exec_path()]
)

gc.set_threshold(50_000)  # The default collects garbage so often that it slows the imports.


def pytest_collection_finish():
    """Spare later garbage collections the modules and the collected tests."""
    gc.freeze()
