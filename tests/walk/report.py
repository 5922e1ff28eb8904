"""The log, counts and violations of a walk."""

import time
from collections import Counter


class Violation(Exception):
    """The cluster broke a guarantee."""


class Report:
    def __init__(self, file, echo=False):
        self.counts = Counter()
        self.violations = []
        self._file, self._echo = file, echo

    def log(self, text):
        """Write a line to the walk's log, with the time in UTC as in the daemons' logs."""
        now = time.time()
        line = f"{time.strftime('%H:%M:%S', time.gmtime(now))}.{int(now % 1 * 1000):03} {text}\n"
        self._file.write(line)
        if self._echo:
            print(line, end="", flush=True)

    def count(self, what):
        self.counts[what] += 1

    def violation(self, text):
        """Record a violation from another thread. The main thread raises it as `Violation`."""
        self.violations.append(text)
        self.log(f"VIOLATION {text}")

    def raise_violations(self):
        if self.violations:
            raise Violation(self.violations[0])
