"""The rounds of the two walks. Each returns when its faults have ended, and names them.

A round of the storm harms only one box, except in a blackout. So no last copy rejects a write,
and no request of a program may fail.
"""

import random
import signal
import time
from contextlib import ExitStack
from functools import partial

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import SyncActionName, Verb
from tests.walk.storms import load
from tests.walk.storms.boxes import BOXES, Rejected, device_of
from tests.walk.storms.checks import states_by_box

FLAPS = 4
OFFSET_MAX_S = 6
"""The events of a round begin within this time."""
EVENTS_LIMIT_S = 300
SIZES_MIB = range((load.USED_BYTES >> 20) + 1, 11)


def note(rig, kind, details=""):
    rig.report.log(f"{kind} {details}")
    rig.report.count(f"fault: {kind}")


def flap(rig, seed, number):
    """One box dies and returns every few seconds. During its recovery, the other box dies."""
    rng = random.Random(f"{seed} {number}")
    first, second = rng.sample(BOXES, 2)
    # The daemon's own attempts become rare for a disk that keeps failing.
    is_attended = number > 1 and rng.random() < 0.7
    commands = []
    for _ in range(FLAPS):
        note(rig, "box flaps", first)
        with rig.boxes.away(first):
            rig.watch(rng.uniform(3, 9))
        for array in rig.arrays if is_attended else ():
            re_add = rig.users_of(array)[0], Verb.READD, array, device_of(first, array)
            commands.append(rig.in_background(rig.ask, *re_add))
        rig.watch(rng.uniform(0, 6) if is_attended else rng.uniform(1, 8))

    def states():
        return [states_by_box(rig.newest_detail(array)).get(first) for array in rig.arrays]

    rig.within(30, lambda: set(states()) != {MemberStateName.FAULTY})
    note(rig, "other box dies", second)
    with rig.boxes.away(second):
        rig.watch(rng.uniform(10, 25))
    _until_ended(rig, commands)
    return f"{first} flaps{' with re-adds' * is_attended}, {second} dies"


def storm(rig, seed, number):
    """Daemons restart beside a fault of the storage and one or two commands."""
    deck, card = divmod(number - 1, len(STORAGE_FAULTS))
    fault = random.Random(f"{seed} deck {deck}").sample(STORAGE_FAULTS, len(STORAGE_FAULTS))[card]
    rng = random.Random(f"{seed} {number}")
    box = rng.choice(BOXES)
    restarted = rng.sample(rig.hosts, rng.choice((0, 1, 1, 1, 2)))
    commands = rng.sample(COMMANDS + (split,) * (rig.level == 1), rng.choice((1, 2)))
    events = [(restart, host) for host in restarted] + [(one, box) for one in (fault, *commands)]

    def play(index, event, subject):
        own_rng = random.Random(f"{seed} {number} {index}")
        time.sleep(own_rng.uniform(0, OFFSET_MAX_S))
        event(rig, own_rng, subject)

    _until_ended(rig, [rig.in_background(play, n, *event) for n, event in enumerate(events)])
    return ", ".join(f"{event.__name__} {subject}" for event, subject in events)


def _until_ended(rig, threads):
    rig.wait("the events end", lambda: not any(x.is_alive() for x in threads), EVENTS_LIMIT_S)


def restart(rig, rng, host):
    for _ in range(rng.choice((1, 1, 2))):
        how, away_s = rng.choice((signal.SIGINT, signal.SIGKILL)), rng.choice((0, 0, 2, 8))
        note(rig, f"daemon gets {how.name}", f"on {host}, and is away for {away_s} s")
        rig.restart(host, how, away_s)
        time.sleep(rng.uniform(0, 2))


# --- faults of the storage -------------------------------------------------------------------


def _one_or_all(rig, rng):
    return rng.choice(([rng.choice(rig.hosts)], rig.hosts))


def calm(rig, _rng, _box):
    note(rig, "none of the storage")


def outage(rig, rng, box):
    hosts, length_s = _one_or_all(rig, rng), rng.choice((1, 3, 6, 12))
    note(rig, "box is away", f"{box} from {hosts} for {length_s} s")
    with rig.boxes.away(box, hosts):
        time.sleep(length_s)


def flapping(rig, rng, box):
    for _ in range(rng.randint(3, 6)):
        note(rig, "box flaps", box)
        with rig.boxes.away(box):
            time.sleep(rng.uniform(0, 7))
        time.sleep(rng.uniform(0, 3))


def blackout(rig, rng, _box):
    hosts, length_s = _one_or_all(rig, rng), rng.choice((2, 8))
    note(rig, "both boxes are away", f"from {hosts} for {length_s} s")
    outages = {box: ExitStack() for box in BOXES}
    for box in rng.sample(BOXES, len(BOXES)):
        outages[box].enter_context(rig.boxes.away(box, hosts))
        time.sleep(rng.uniform(0, 2))
    time.sleep(length_s)
    for box in rng.sample(BOXES, len(BOXES)):
        outages[box].close()
        time.sleep(rng.uniform(0, 2))


def hang(rig, rng, box):
    """The longer hangs exceed every deadline of the cluster."""
    hosts, length_s, reads = _one_or_all(rig, rng), rng.choice((4, 15, 35)), rng.random() < 0.7
    note(rig, "box hangs", f"{box} on {hosts} for {length_s} s, {reads=}")
    with rig.boxes.hanging(box, hosts, reads=reads):
        time.sleep(length_s)


def _reject(rig, rng, box, rejected):
    length_s, medium = rng.choice((0.5, 3, 8, 15)), rng.random() < 0.7
    note(rig, f"box rejects {rejected}", f"{box} for {length_s} s, {medium=}")
    with rig.boxes.rejecting(box, rejected, medium=medium):
        time.sleep(length_s)


def reject_all(rig, rng, box):
    _reject(rig, rng, box, Rejected.ALL)


def reject_bitmap(rig, rng, box):
    _reject(rig, rng, box, Rejected.BITMAP)


def reject_data(rig, rng, box):
    _reject(rig, rng, box, rng.choice((Rejected.DATA, Rejected.ALL_BUT_SUPERBLOCK)))


STORAGE_FAULTS = (
    *(calm, outage, flapping, blackout, hang, hang),
    *(reject_all, reject_bitmap, reject_data),
)
"""Any nine rounds from the first have each of these once."""

# --- commands --------------------------------------------------------------------------------


def _on_some_arrays(rig, rng, work):
    """Call `work(ask, array, rng)` for a few arrays at once."""
    threads = []
    for array in rng.sample(rig.arrays, min(rng.choice((1, 2, 4)), len(rig.arrays))):
        ask = partial(rig.ask, rng.choice(rig.users_of(array)))
        threads.append(rig.in_background(work, ask, array, random.Random(rng.random())))
    for thread in threads:
        thread.join()


def fail(rig, rng, box):
    _on_some_arrays(rig, rng, lambda ask, array, _: ask(Verb.FAIL, array, device_of(box, array)))


def re_add(rig, rng, box):
    def work(ask, array, rng):
        if ask(Verb.FAIL, array, device_of(box, array)):
            time.sleep(rng.uniform(0, 3))
            ask(Verb.READD, array, device_of(box, array))

    _on_some_arrays(rig, rng, work)


def split(rig, rng, box):
    def work(ask, array, _):
        if ask(Verb.SPLIT, array, f"{array}-copy", device_of(box, array), force=True):
            time.sleep(2)
            ask(Verb.REJOIN, f"{array}-copy")

    _on_some_arrays(rig, rng, work)


def scrub(rig, rng, _box):
    actions = SyncActionName.CHECK, SyncActionName.REPAIR
    _on_some_arrays(rig, rng, lambda ask, array, rng: ask(Verb.ACTION, array, rng.choice(actions)))


def resize(rig, rng, _box):
    def work(ask, array, rng):
        size_sectors = rng.choice(SIZES_MIB) * 2048
        ask(Verb.GROW, array, size_sectors=size_sectors, force=True, accept_risk=(array,))

    _on_some_arrays(rig, rng, work)


def new_bitmap(rig, rng, _box):
    def work(ask, array, rng):
        ask(Verb.GROW, array, bitmap_chunk_sectors=rng.choice((256, 512, 2048)))

    _on_some_arrays(rig, rng, work)


def transfer(rig, rng, _box):
    rig.ask(rng.choice(rig.hosts), Verb.TRANSFER, rng.choice(rig.hosts))


COMMANDS = (fail, re_add, re_add, scrub, resize, new_bitmap, transfer)
