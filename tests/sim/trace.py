"""A hash of all events and effects of a run's cores, for comparing two runs of one seed."""

import hashlib
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import cache
from operator import attrgetter

from mdcluster.core.effects import Send
from mdcluster.core.model.reasons import Refusal
from mdcluster.runtime.loop import CODEC
from tests.sim.cores import node_core

_PLAIN = frozenset((type(None), bool, int, float, str, bytes))


class Trace:
    """Hashes each step's time, event and effects with all values, and each message's bytes.

    Hashing is slow, so only runs that are compared use a trace.
    """

    def __init__(self):
        self._hash = hashlib.sha256()

    @property
    def digest(self):
        return self._hash.hexdigest()[:16]

    def core(self, host):
        """Build a core as `node_core` does, but add each of its steps to the hash."""
        node = node_core(host)
        step = node.step

        def traced_step(event, now_ms):
            effects = step(event, now_ms)
            self._hash.update(repr(_values((host.name, now_ms, event, effects))).encode())
            for effect in effects:
                if isinstance(effect, Send):
                    self._hash.update(CODEC.encode(effect.message))
            return effects

        node.step = traced_step
        return node


def _values(value):
    """Convert a value to plain tuples that do not depend on field names or the order of sets."""
    kind = type(value)
    return value if kind in _PLAIN else _converter(kind)(value)


@cache
def _converter(kind):
    if issubclass(kind, Enum):
        return attrgetter("value")
    if issubclass(kind, Refusal):
        return lambda value: (value.code, str(value))
    if issubclass(kind, tuple(_PLAIN)):
        return lambda value: value
    if issubclass(kind, tuple | list):
        return lambda value: tuple(map(_values, value))
    if issubclass(kind, set | frozenset):
        return lambda value: tuple(sorted(map(_values, value)))
    assert is_dataclass(kind), f"the trace cannot hash a {kind.__name__}"
    name, names = kind.__name__, [one.name for one in fields(kind)]
    return lambda value: (name, *[_values(getattr(value, one)) for one in names])
