"""A sync allocates no more on a thin disk than its source holds.

The other steps make thick disks, so that md's own copying is exercised too.
"""

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import Verb
from tests.support.sparse import allocated_pages, reclaim_zeroes
from tests.walk.copies.disks import DATA_OFFSET_BYTES
from tests.walk.copies.rules.clones import sound_members
from tests.walk.report import Violation

IN_SYNC = MemberStateName.IN_SYNC


def thin_sync(steps):
    """A thin disk takes a member's place, or a thin member returns, while a node writes."""
    rig, rng, members = steps.rig, steps.rng, sound_members(steps)
    detail = rig.detail()
    is_plain = not (detail.crash_repair or detail.mismatches or detail.unreadable)
    if not members or not is_plain or steps.members() != members:
        return False
    way, old = rng.choice(("replace", "recover", "re-add")), rng.choice(members)
    new = old if way == "re-add" else steps.new_disk()
    if new is not old and not rig.fits_every_role(new):
        return False
    rig.report.log(f"{way}: {old} becomes the thin disk {new}")
    for disk in {*members, new}:
        reclaim_zeroes(disk.path, DATA_OFFSET_BYTES)
    if new is not old:
        new.write((DATA_OFFSET_BYTES, b"left by an earlier owner"))
    _show_as_thin(rig, True)
    if has_begun := _begin(steps, way, old, new):
        rng.choice((steps.write, steps.transfer))()
        rig.until(f"{new} is in sync", lambda: new in steps.members(IN_SYNC))
        _check([disk for disk in members if disk is not new], new)
    _show_as_thin(rig, rng.random() < 0.5)  # Later faults may then meet thin syncs.
    steps.succeeds(Verb.REMOVE, device="faulty")
    return steps.heal() and has_begun


def _begin(steps, way, old, new):
    if way == "replace":
        return steps.add(new) and steps.succeeds(Verb.REPLACE, device=str(old.path))
    if not steps.succeeds(Verb.FAIL, device=str(old.path)):
        return False
    steps.write()
    return steps.succeeds(Verb.READD, device=str(old.path)) if new is old else steps.add(new)


def _show_as_thin(rig, is_thin):
    for node in rig.nodes.awake:
        rig.nodes.set_countdown(node, "thin", int(is_thin))


def _check(sources, new):
    held = max(allocated_pages(disk.path, DATA_OFFSET_BYTES) for disk in sources)
    if (used := allocated_pages(new.path, DATA_OFFSET_BYTES)) > 1.1 * held:
        raise Violation(f"thin: {new} has {used} pages, and its source {held}")
    own, *others = (disk.path.read_bytes()[DATA_OFFSET_BYTES:] for disk in (new, *sources))
    if own not in others:
        raise Violation(f"wrong data: {new} differs from {sources}")


WEIGHTS = {thin_sync: 1}
