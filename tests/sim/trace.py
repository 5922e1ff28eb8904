"""A hash of all events and effects of a run's cores, for comparing two runs of one seed."""

import hashlib
from dataclasses import fields, is_dataclass
from enum import Enum

from mdcluster.core.effects import Send
from mdcluster.core.model.reasons import Refusal
from mdcluster.runtime.loop import CODEC
from tests.sim.cores import node_core


class Trace:
    """Hashes each step's time, event and effects with all values, and each message's bytes.

    Hashing takes longer than the simulation itself, so only runs that are compared use a trace.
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
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, Refusal):
        return value.code, str(value)
    if value is None or isinstance(value, int | float | str | bytes):
        return value
    if isinstance(value, tuple | list):
        return tuple(map(_values, value))
    if isinstance(value, set | frozenset):
        return tuple(sorted(map(_values, value)))
    assert is_dataclass(value), f"the trace cannot hash a {type(value).__name__}"
    return type(value).__name__, *(_values(getattr(value, f.name)) for f in fields(value))
