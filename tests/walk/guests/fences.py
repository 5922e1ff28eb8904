"""The rule of all kernel walks that only a stopped host may be fenced.

A fault of a disk, or of another host, is no excuse. No walk cuts a guest's network.
"""

import math
import time

from tests.walk.report import Violation

GRACE_S = 10
"""A fence that began while a host was stopped may reach the switch this long after its return."""


class FenceWatch:
    """The judge of the requests that the lab's fence device receives, whether or not it obeys."""

    def __init__(self, device, report, slowdown=1):
        self._device, self._report = device, report
        self._grace_s = GRACE_S * slowdown
        self._excuses = {}  # the first and the last moment, by host
        self._judged = 0

    def on_stopped(self, host):
        """The host is about to lose its power, or its daemon is about to end or freeze."""
        now_s = time.monotonic()
        spans = self._excuses.setdefault(host, [])
        if not spans or spans[-1][1] < math.inf:
            spans.append((now_s, math.inf))

    def on_returned(self, host):
        spans = self._excuses.get(host)
        if spans and spans[-1][1] == math.inf:
            spans[-1] = spans[-1][0], time.monotonic() + self._grace_s

    def check(self):
        """Raise `Violation` if a new request has no excuse."""
        requests = self._device.requests[self._judged :]
        self._judged += len(requests)
        for request in (one for one in requests if one.action != "status"):
            self._report.log(f"{request.by} fences {request.target}")
            self._report.count("fences")
            spans = self._excuses.get(request.target, ())
            if not any(first_s <= request.at_s <= last_s for first_s, last_s in spans):
                raise Violation(
                    f"{request.by} fences {request.target}, which is neither cut off nor stopped"
                )
