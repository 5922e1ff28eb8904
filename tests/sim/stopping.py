"""Prepared stops in a simulated shell, as mdcluster.runtime.standing carries them out.

The array really stops: md forgets its in-memory bits, and commits pass it by. If the stop is
abandoned, the array starts again from the newest state, with the bits that its members have.
"""

from dataclasses import dataclass, field

from mdcluster.core.model import ArrayState


@dataclass(slots=True)
class StoppedArray:
    """The settings that apply again when the array restarts."""

    state: ArrayState | None = None
    hold: tuple[int, int] = (0, 0)
    pinned: bool = True
    activated: bool = False
    shut_by: set[int] = field(default_factory=set)
    ops: set[int] = field(default_factory=set)  # the rounds that keep it stopped
    clean: bool = True  # if not, it stays down until the core has left it

    @classmethod
    def of(cls, array):
        state = array.state if array.caught_up else None
        activated = array.clean and array.started
        return cls(state, array.hold, array.pinned, activated, array.shut_by, clean=not array.torn)

    def note(self, state):
        """After a member's failure, writes wait until the writer unblocks them."""
        good = {m.device for m in state.writable}
        if self.state is not None and any(m.device not in good for m in self.state.writable):
            self.activated = False
        self.state = state

    def outlasts(self, entry):
        """A commit of a later term ends the stop. An op begins with its writer's term."""
        return any(op >> 32 >= entry.stamp.term for op in self.ops)

    def restore(self, array):
        array.hold, array.pinned, array.shut_by = self.hold, self.pinned, self.shut_by
        if self.activated:
            array.activate()
