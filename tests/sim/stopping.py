"""A model of prepared stops, which `mdcluster.runtime.standing` implements in the product.

The array really stops, so md forgets its in-memory bits and misses commits. If the stop is
abandoned, the array restarts from the newest state, with the bits that are on its members.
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
    ops: set[int] = field(default_factory=set)  # the prepare rounds that keep the array stopped
    clean: bool = True  # after an unclean stop, the array stays down until the core leaves it

    @classmethod
    def of(cls, array):
        state = array.state if array.caught_up else None
        activated = array.clean and array.started
        return cls(state, array.hold, array.pinned, activated, array.shut_by, clean=not array.torn)

    def note(self, state):
        """Record a commit. If it fails a member, the array restarts with its writes blocked."""
        good = {m.device for m in state.writable}
        if self.state is not None and any(m.device not in good for m in self.state.writable):
            self.activated = False
        self.state = state

    def outlasts(self, entry):
        """Whether the stop survives this commit. An op's upper 32 bits are its writer's term."""
        return any(op >> 32 >= entry.stamp.term for op in self.ops)

    def restore(self, array):
        array.hold, array.pinned, array.shut_by = self.hold, self.pinned, self.shut_by
        if self.activated:
            array.activate()
