"""The verdicts of `safety_table.py`. None of them means that a default is dangerous but accepted.

To lose something is to lose acknowledged data or a secret, or to get a wrong result. A wait, an
error, a fenced host and a lost mirror are not losses.
"""

from dataclasses import KW_ONLY, dataclass


@dataclass(frozen=True)
class Verdict:
    reason: str
    _: KW_ONLY
    count: int = 1  # how many of a site's warnings it covers


class Harmless(Verdict):
    """Ignoring it loses nothing."""


class Prevented(Verdict):
    """The state could lose something, but the product makes it safe by itself."""


class Relayed(Verdict):
    """It passes on warnings that have their own rows."""


class Fault(Verdict):
    """It reports what faulty hardware, an intruder or several faults at once have done. No default
    leads there, and no choice of the user would have been refused."""


class Declared(Verdict):
    """The default is safe, and another choice is the administrator's word about the hosts."""


@dataclass(frozen=True)
class Refused(Verdict):
    """The state is refused, and there is no override."""

    test: str  # as `path::function`, below tests/


class Requested(Refused):
    """The loss is the purpose of a command that names the disk, snapshot or node."""


@dataclass(frozen=True)
class Overridden(Refused):
    """The state is refused, unless an option or setting names the one disk, array or address."""

    override: str
