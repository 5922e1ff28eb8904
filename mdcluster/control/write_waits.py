"""The words of the doctor and the storage test on the wait for a fenced host's writes."""

from typing import Final

UNABORTED_TEXT: Final = (
    "its commands are not aborted on this storage, so a takeover waits for device_timeout_ms"
)
SHORTER_WAIT_TEXT: Final = (
    'lower that only if the storage never delays a write for longer ("Short timings" in '
    "TIMEOUTS.md)"
)
