"""What must hold once the faults have ended. `Rig.check` has the rules that always hold."""

import os
import time
from contextlib import suppress
from pathlib import Path

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.errors import ControlError
from mdcluster.control.verbs import Verb
from tests.blocks import BLOCK_BYTES, ContentError
from tests.cluster.support.images import differences
from tests.walk.report import Violation
from tests.walk.storms import load
from tests.walk.storms.boxes import BOXES, device_of

FLOWS_LIMIT_S = 120
WHOLE_LIMIT_S = 200
MEND_PERIOD_S = 2


def states_by_box(detail):
    paths = ((member.path or member.former_path, member.state) for member in detail.members)
    return {Path(path).name.partition("-")[0]: state for path, state in paths}


def until_flowing(rig):
    """Wait until every program has completed a request that began after this call."""

    def counts():
        return {
            (host, kind, array): count
            for host, report in rig.load_reports().items()
            for kind in ("writes", "reads")
            for array, count in report[kind].items()
        }

    def stuck():
        return [" ".join(key) for key, count in counts().items() if count < before[key] + 2]

    before = counts()
    if not rig.within(FLOWS_LIMIT_S * rig.stretch, lambda: not stuck()):
        raise Violation(f"I/O hangs although the faults have ended: {', '.join(stuck())}")


def until_whole(rig):
    """Return failed and split members as an administrator would, and wait for the syncs."""

    def mend(array):
        while rig.is_open:
            with suppress(ControlError):
                if _mend(rig, array):
                    return
            time.sleep(MEND_PERIOD_S)

    def left():
        return [array for array, thread in threads.items() if thread.is_alive()]

    threads = {array: rig.in_background(mend, array) for array in rig.arrays}
    if not rig.within(WHOLE_LIMIT_S * rig.stretch, lambda: not left()):
        raise Violation(f"these arrays do not become whole: {', '.join(left())}")


def _mend(rig, array):
    """Take the next step towards a whole array. Return whether it is whole."""
    detail, host = rig.newest_detail(array), rig.users_of(array)[0]
    states = states_by_box(detail)
    if detail.snapshot:
        rig.ask(host, Verb.REJOIN, detail.snapshot.name)
        return False
    if detail.sync:
        return False
    for box in BOXES:
        member = array, device_of(box, array)
        if box not in states:
            rig.ask(host, Verb.ADD, *member, force=True)
        elif states[box] == MemberStateName.FAULTY and not rig.ask(host, Verb.READD, *member):
            rig.ask(host, Verb.REMOVE, *member)
    is_dirty = detail.bitmap and detail.bitmap.slots_dirty
    return not is_dirty and all(states.get(box) == MemberStateName.IN_SYNC for box in BOXES)


def check_members(rig):
    """Raise `Violation` if a member in sync lacks an acknowledged write. The writes may go on."""
    reports, details = rig.load_reports(), {}
    for array in rig.arrays:
        rig.wait(
            f"the writer describes {array}",
            lambda array=array: details.setdefault(array, rig.newest_detail(array)),
        )
        newest = [reports[host]["writes"].get(array, 0) for host in rig.hosts]
        for box, state in states_by_box(details[array]).items():
            if state == MemberStateName.IN_SYNC:
                check_image(rig.boxes.image(box, array), rig.boxes.data_offset_bytes, newest)
                rig.report.count("members checked")


def check_image(image, data_offset_bytes, newest):
    """`newest` has the last acknowledged version of each host."""
    with image.open("rb", buffering=0) as file:

        def read(offset):
            return os.pread(file.fileno(), BLOCK_BYTES, data_offset_bytes + offset)

        try:
            for host, last in enumerate(newest):
                for version in range(max(last - load.PLACES, 0) + 1, last + 1):
                    load.check_block(load.block_of(host, version), read, f"node{host + 1}")
        except ContentError as error:
            raise Violation(f"{image.name} is in sync, but lacks a write of {error}") from None


def settle(rig):
    until_flowing(rig)
    check_members(rig)
    until_whole(rig)
    until_flowing(rig)
    check_members(rig)
    rig.check()
    rig.check_logs()


def check_at_end(rig):
    """End the programs. The members of each array must then be equal."""
    rig.wait("the programs end", lambda: all(rig.lab.each(lambda guest: guest.call(load.end))))
    check_members(rig)
    for array in rig.arrays:
        if found := differences([rig.boxes.image(box, array) for box in BOXES]):
            raise Violation(f"{len(found)} blocks differ: {found[0]}")
