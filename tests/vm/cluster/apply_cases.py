"""The cases of `test_applies.py`: each step of `md/plan.py`, with each fault of its disks.

An array has the members a and b. The disk c is a third member that a later commit fails, and d is
a new disk. A case's name reads `re-add:b-hangs-merged-follower`.
"""

import random
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import product
from typing import NamedTuple

from mdcluster.control.verbs import Verb
from mdcluster.md import plan

SIZE_SECTORS = 8 * 2048


class Fault(StrEnum):
    FAILS = "fails"
    HANGS = "hangs"
    DROPPED = "dropped"  # The disk works, but a commit fails it before the step begins.


class Where(StrEnum):
    FOLLOWER = "follower"
    WRITER = "writer"
    BOTH = "both"


class Command(NamedTuple):
    verb: Verb
    disk: str = ""  # the argument `device`
    more: dict[str, object] | None = None


@dataclass(frozen=True)
class Scene:
    """A way to make every node take a step."""

    name: str
    call: str  # the driver's method
    trigger: Command
    mirrored: str  # the touched disks whose data has another copy
    last_copies: str = ""
    set_up: tuple[Command, ...] = ()
    afterwards: tuple[Command, ...] = ()  # These let the array take writes again.
    creation: dict[str, object] = field(default_factory=dict)
    has_bad_sector: bool = False
    has_later_commit: bool = True
    is_written: bool = True  # whether programs use the array before the fault is over


_FAIL, _RE_ADD, _ADD = Command(Verb.FAIL, "b"), Command(Verb.READD, "b"), Command(Verb.ADD, "d")
_STOP, _ASSEMBLE = Command(Verb.STOP), Command(Verb.ASSEMBLE, more={"run": True})
_READ_WRITE = Command(Verb.READWRITE)


def _grow(**more):
    return Command(Verb.GROW, more=more)


SCENES = {
    plan.Start: (
        Scene("assemble", "assemble", _ASSEMBLE, "b", set_up=(_STOP,)),
        Scene("run", "run", _ASSEMBLE, "ab", set_up=(_STOP,)),
    ),
    # The nodes stop an array in the round before the commit, which no other commit can overtake.
    plan.Stop: (
        Scene(
            "stop",
            "stop",
            _STOP,
            "b",
            afterwards=(_ASSEMBLE,),
            has_later_commit=False,
            is_written=False,
        ),
    ),
    plan.Fail: (
        Scene("fail", "fail", _FAIL, "b", "a"),
        Scene("split", "split", Command(Verb.SPLIT, "b", {"force": True}), "b", "a"),
    ),
    plan.Remove: (Scene("remove", "remove", Command(Verb.REMOVE, "b"), "b", "a", (_FAIL,)),),
    plan.Add: (
        Scene("re-add", "add", _RE_ADD, "b", "a", (_FAIL,)),
        Scene("add", "add", _ADD, "d", "a", (_FAIL,)),
        Scene("spare", "add", _ADD, "bd"),
    ),
    plan.MarkInSync: (Scene("in-sync", "mark_in_sync", _RE_ADD, "ab", set_up=(_FAIL,)),),
    plan.SetRaidDisksStep: (
        Scene("raid-disks", "set_raid_disks", _grow(raid_disks=4, force=True), "b"),
    ),
    plan.ResizeStep: (Scene("size", "set_size", _grow(size_sectors=SIZE_SECTORS + 2048), "b"),),
    plan.SetReadOnlyStep: (
        Scene(
            "read-write",
            "set_read_only",
            _READ_WRITE,
            "b",
            set_up=(Command(Verb.READONLY),),
            is_written=False,
        ),
    ),
    plan.SetBitmapStep: (
        Scene("bitmap", "set_bitmap", _grow(bitmap="internal"), "b", creation={"bitmap": "none"}),
        Scene("no-bitmap", "set_bitmap", _grow(bitmap="none"), "b"),
    ),
    plan.SetUnreadableStep: (
        Scene("unreadable", "set_unreadable", _ADD, "d", "a", (_FAIL,), has_bad_sector=True),
    ),
}


class Case(NamedTuple):
    scene: Scene
    disk: str
    fault: Fault
    is_merged: bool  # The step is planned together with a later commit, which fails a member.
    where: Where

    @property
    def name(self):
        merged = "merged" if self.is_merged else "alone"
        return f"{self.scene.name}:{self.disk}-{self.fault}-{merged}-{self.where}"

    @property
    def dropped_disk(self):
        """The disk that the later commit fails, if there is such a commit."""
        return self.disk if self.fault is Fault.DROPPED else "c" if self.is_merged else ""

    @property
    def members(self):
        return "abc" if self.dropped_disk == "c" else "ab"

    @property
    def is_possible(self):
        scene = self.scene
        if self.fault is Fault.DROPPED and self.disk in scene.last_copies:
            return False
        is_faulty_already = self.dropped_disk == "b" and scene.call in ("fail", "split", "remove")
        return not self.dropped_disk or (scene.has_later_commit and not is_faulty_already)


def all_cases():
    """Return the cases in a fixed random order, so that any part of the list is a fair sample."""
    cases = [
        Case(scene, *rest)
        for scenes in SCENES.values()
        for scene in scenes
        for rest in product(scene.mirrored + scene.last_copies, Fault, (False, True), Where)
    ]
    random.Random(0).shuffle(cases)
    return [case for case in cases if case.is_possible]
