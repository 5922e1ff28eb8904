"""The pace of status queries with an account whose logins may be failing.

A fence agent has one exit code for all errors, so any failed query may be a failed login. VMware
locks an account after five of those in 180 s, and then no node can fence with it. So failures are
counted for each account, whichever nodes the queries were about, and one success clears the count:

* After one failure, the account rests for a few seconds. The cause may only be another node's
  session on the power switch.
* After a further failure, it rests for `RETRY_MS`.
* An administrator's command cuts a rest short, but only for the third failure in 180 s.

A node thus fails three times in the first 180 s, or four times with commands, and then twice in any
180 s. The nodes do not share their counts, since each has its own copy of the password to test.
"""

import random
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Final

from mdcluster.config.fencing import AgentSettings

RETRY_MS: Final = 95_000
"""Two rests outlast the lockout's window, and one leaves the health time to clear in 2 minutes."""
_FIRST_REST_MS: Final = (4_000, 8_000)
"""The rest is random, so that nodes which started together fall apart."""
_LOCKOUT_WINDOW_MS: Final = 180_000
_FAILURES_ON_REQUEST: Final = 3


@dataclass(slots=True)
class _Failures:
    """The queries that have failed since an account's last success."""

    recent_ms: list[int] = field(default_factory=list)  # when the latest ones began
    nodes: set[str] = field(default_factory=set)
    summary: str = ""
    rest_until_ms: int = 0


class Logins:
    """Each method takes the name of a node, and concerns the account of its power switch."""

    def __init__(
        self,
        account_of: Callable[[str], Hashable],
        clock_ms: Callable[[], int],
        interval_ms: int = 0,
    ) -> None:
        self.account_of, self.clock_ms = account_of, clock_ms
        self.retry_ms = max(RETRY_MS, interval_ms)
        self._failures: dict[Hashable, _Failures] = {}

    def allows(self, name: str, *, on_request: bool = False) -> bool:
        failures, now_ms = self._failures.get(self.account_of(name)), self.clock_ms()
        if failures is None or now_ms >= failures.rest_until_ms:
            return True
        recent = sum(now_ms - at_ms <= _LOCKOUT_WINDOW_MS for at_ms in failures.recent_ms)
        return on_request and recent < _FAILURES_ON_REQUEST

    def note_success(self, name: str) -> None:
        self._failures.pop(self.account_of(name), None)

    def note_failure(self, name: str, began_ms: int, summary: str) -> None:
        """The rest counts from the query's beginning, so a silent switch is not asked later."""
        failures = self._failures.setdefault(self.account_of(name), _Failures())
        rest_ms = self.retry_ms if failures.nodes else random.randint(*_FIRST_REST_MS)
        failures.rest_until_ms = began_ms + rest_ms
        failures.recent_ms = [*failures.recent_ms, began_ms][-_FAILURES_ON_REQUEST:]
        failures.nodes.add(name)
        failures.summary = summary

    def last_failure(self, name: str) -> str:
        """Return the summary of the account's last query if that failed, or else ''."""
        failures = self._failures.get(self.account_of(name))
        return failures.summary if failures else ""

    def is_broken(self, name: str) -> bool:
        """Return whether the account has failed for several nodes, which no wrong plug explains.
        It then counts as failing for all of its nodes, as they cannot all be asked in time."""
        failures = self._failures.get(self.account_of(name))
        return failures is not None and len(failures.nodes) > 1


def logins_of(agent: AgentSettings, clock_ms: Callable[[], int]) -> Logins:
    """An account is a device's address and a user name. Agents accept two names for each."""

    def account_of(name: str) -> Hashable:
        option = agent.options_of(name).get
        return option("ip", option("ipaddr")), option("username", option("login"))

    return Logins(account_of, clock_ms, agent.status_interval_ms)
