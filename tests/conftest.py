"""What holds for all tiers: no test fails because of how busy the machine is, or who started it."""

import ast
import gc
import signal

from hypothesis import HealthCheck, settings

settings.register_profile(
    "mdcluster", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("mdcluster")

# A shell starts what runs in its background with SIGINT ignored, and programs inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


def _parse_without_gc(*args, parse=ast.parse, **keywords):
    """Early Python 3.11 raises SystemError if a finalizer formats a traceback during a parse."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        return parse(*args, **keywords)
    finally:
        if was_enabled:
            gc.enable()


ast.parse = _parse_without_gc
