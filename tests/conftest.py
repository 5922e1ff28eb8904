"""What holds for all tiers: no test fails because of how busy the machine is, or who started it."""

import signal

from hypothesis import HealthCheck, settings

settings.register_profile(
    "mdcluster", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("mdcluster")

# A shell starts what runs in its background with SIGINT ignored, and programs inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
