"""A model of prepared stops, which `mdcluster.runtime.effects.array_records` implements.

The array really stops, so md forgets its in-memory bits and misses commits. If the stop is
abandoned, the array restarts from the newest state, with the bits that are on its members.
"""

from dataclasses import dataclass, field

from mdcluster.core.model.array import ArrayState


@dataclass(slots=True)
class StoppedArray:
    """The settings that apply again when the array restarts."""

    state: ArrayState | None = None
    suspended_range: tuple[int, int] = (0, 0)
    pinned: bool = True
    activated: bool = False
    readonly_rounds: set[int] = field(default_factory=set)
    ops: set[int] = field(default_factory=set)  # the prepare rounds that keep the array stopped
    clean: bool = True  # after an unclean stop, the array stays down until the core leaves it

    @classmethod
    def of(cls, array):
        state = array.state if array.caught_up else None
        activated = array.clean and array.started
        return cls(
            state,
            array.suspended_range,
            array.pinned,
            activated,
            array.readonly_rounds,
            clean=not array.torn,
        )

    def note_commit(self, state):
        """Record a commit. If it fails a member, the array restarts with its writes blocked."""
        good = {m.device for m in state.writable}
        if self.state is not None and any(m.device not in good for m in self.state.writable):
            self.activated = False
        self.state = state

    def survives_commit(self, entry):
        """Whether the stop survives this commit. An op's upper 32 bits are its writer's term."""
        return any(op >> 32 >= entry.version.term for op in self.ops)

    def restore(self, array):
        array.suspended_range, array.pinned, array.readonly_rounds = (
            self.suspended_range,
            self.pinned,
            self.readonly_rounds,
        )
        if self.activated:
            array.activate()
