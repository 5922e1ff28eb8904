"""Which deliveries have failed, and when to repeat them."""

import os
from typing import Final, NamedTuple

from mdcluster.control.monitors import Channel
from mdcluster.core.backoff import doubled
from mdcluster.tools.monitor.alerts import MAILED_EVENTS

FIRST_DELAY_MS: Final = 10_000
DELAY_MAX_MS: Final = 3_600_000
ATTEMPTS_MAX: Final = 12
ATTEMPTS_IN_DOUBT_MAX: Final = 3
_CANNOT_EXECUTE_CODES: Final = (126, 127)  # as a shell reports it


class DeliveryFailure(NamedTuple):
    text: str
    attempts_max: int = ATTEMPTS_MAX

    def retry_delay_ms(self, attempts: int) -> int | None:
        if attempts >= self.attempts_max:
            return None
        return doubled(FIRST_DELAY_MS, DELAY_MAX_MS, attempts - 1)


def exit_failure(
    channel: Channel, event: str, program: str, code: int, *, retry_on_error: bool
) -> DeliveryFailure | None:
    """Interpret an exit code. mdadm ignores that of a PROGRAM, so many return an error after they
    have done their work. Such a code counts only on request, and earns a fault few retries."""
    if code == 0:
        return None
    if code < 0:
        return DeliveryFailure(f"{program} was killed by signal {-code}")
    text = f"{program} failed with exit code {code}"
    if channel is Channel.MAIL or code == os.EX_TEMPFAIL:
        return DeliveryFailure(text)
    if not retry_on_error:
        return None
    if code in _CANNOT_EXECUTE_CODES:
        return DeliveryFailure(text)
    return DeliveryFailure(text, ATTEMPTS_IN_DOUBT_MAX) if event in MAILED_EVENTS else None
