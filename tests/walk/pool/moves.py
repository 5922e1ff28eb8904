"""Planned moves of one guest, of all, and of the owner's role. They touch no other guest."""

import json
from concurrent.futures import ThreadPoolExecutor

from tests.cluster.support.commands import mdcadm
from tests.walk.pool import checks, faults, work
from tests.walk.pool.rig import ARRAY
from tests.walk.pool.work import Impossible, pick
from tests.walk.report import Violation


def _choose(rig, rng, *, is_whole):
    """Return a target, the guests that would go there, and the words that name them."""
    if is_whole:
        target = pick(rng, (x for x in rig.candidates_but() if rig.holders != [x]))
        return target, [x for x in rig.model.guests if x.node != target], [ARRAY]
    target = pick(rng, rig.candidates_but(pick(rng, rig.model.guests).node))
    away = [guest for guest in rig.model.guests if guest.node != target]
    guests = rng.sample(away, min(len(away), rng.choice((1, 1, 2))))
    return target, guests, [work.reported_name(rig, rng, guest) for guest in guests]


def _allow_migrations(rig, guests):
    """libvirt migrates no guest that has a record of a snapshot."""
    for guest in guests:
        guest.may_move = True
        records = rig.libvirt[guest.node].root / "var/lib/libvirt/qemu/snapshot" / guest.name
        for record in records.glob("*.xml"):
            record.unlink()


def _check_arrival(rig, guests, target):
    """A command ends only once its guests have arrived."""
    running = rig.libvirt[target].running()
    if missing := [x.name for x in guests if x.is_running and x.name not in running]:
        raise Violation(f"{missing} do not run on {target} after their move")


def _check_places(guests, target):
    if elsewhere := {guest.name: guest.node for guest in guests if guest.node != target}:
        raise Violation(f"{elsewhere} are not on {target}")


def live_move(rig, rng, *, is_whole=True):
    target, guests, words = _choose(rig, rng, is_whole=is_whole)
    _allow_migrations(rig, guests)
    rig.insist("--failover-move", *words, target)
    _check_arrival(rig, guests, target)
    checks.settle(rig)
    _check_places(guests, target)


def migrate_guests(rig, rng):
    live_move(rig, rng, is_whole=False)


def power_cut_among_holders(rig, rng):
    """With a quorum left, the guests of the other hosts keep running."""
    if len(rig.model.running) < 2:
        raise Impossible
    while rig.absent:
        faults.host_returns(rig, rng)
    if len({guest.node for guest in rig.model.running}) < 2:
        guest = pick(rng, rig.model.running)
        target = pick(rng, rig.candidates_but(guest.node))
        _allow_migrations(rig, [guest])
        rig.insist("--failover-move", work.reported_name(rig, rng, guest), target)
        checks.settle(rig)
        checks.check_now(rig)
    faults.power_cut(rig, rng)


def cold_move(rig, rng):
    target, guests, words = _choose(rig, rng, is_whole=rng.random() < 0.5)
    with faults.shutting_down(rig, rng, guests):
        rig.insist("--failover-move", *words, target, "--cold")
        _check_arrival(rig, guests, target)
    _check_places(guests, target)


def move_role(rig, rng):
    rig.insist(
        "--failover-move", ARRAY, node := pick(rng, rig.candidates_but(rig.owner)), "--owner-only"
    )
    rig.owner = node


def install_elsewhere(rig, rng):
    """The new owner takes a guest as soon as the command has ended."""
    if len(rig.model.guests) >= work.GUESTS_MAX:
        raise Impossible
    move_role(rig, rng)
    work.install(rig, rng)


def drain_and_return(rig, rng):
    """The commands that `--undrain` prints bring back whatever is at home on the node."""
    node = pick(rng, (x for x in rig.holders if rig.candidates_but(x)))
    checks.until_stored(rig)
    homes = {guest.name: guest.home for guest in rig.group().guests}
    is_together = rig.holders == [node] and not any(homes.values())
    _allow_migrations(rig, rig.model.guests_on(node))
    rig.insist("--drain", node)
    checks.settle(rig)
    if node in rig.holders:
        raise Violation(f"{node} still holds the array after its drain")
    (result,) = json.loads(rig.insist("--undrain", node, "--json"))["results"]
    _allow_migrations(rig, rig.model.guests)
    for cure in result.get("cures", ()):
        for _, *words in cure["commands"]:
            rig.insist(*words)
    checks.settle(rig)
    _check_places([x for x in rig.model.guests if is_together or homes[x.name] == node], node)


def troubled_move(rig, rng):
    """Hold one guest's migration, change the guests that have arrived, and then perhaps kill."""
    target, guests, words = _choose(rig, rng, is_whole=rng.random() < 0.5)
    held = pick(rng, (guest for guest in guests if guest.is_running))
    source, step = rig.libvirt[held.node], rng.choice(("copying", "arrived", "gone"))
    victim = rng.choice([None] if rig.absent else [None, *rig.present])
    survivor = pick(rng, (node for node in rig.present if node != victim))
    checks.until_stored(rig)
    _allow_migrations(rig, guests)
    source.switch(switch := f"{held.name}.held-{step}")
    with ThreadPoolExecutor() as pool:
        try:
            _move_until(
                rig,
                pool,
                survivor,
                [*words, target],
                lambda: source.migration_step(held.name) == step,
            )
            checks.check_records(rig)
            for guest in guests:
                if guest is not held and rig.libvirt[target].pid(guest.name):
                    _change_arrived(rig, rng, guest, target, may_be_lost=victim == target)
            if victim:
                at_risk = guests if victim == target else ()
                rig.model.allow_boots([*rig.model.guests_on(victim), *at_risk])
                rig.cut_power(victim)
        finally:
            source.switch(switch, False)
    faults.recover(rig)


def _move_until(rig, pool, node, words, is_held):
    commands = []

    def obstacle():
        if not commands or commands[-1].done():
            rig.report.log(commands[-1].result().stderr if commands else f"a move of {words}")
            commands.append(pool.submit(mdcadm, rig, node, "--failover-move", *words))
        return not is_held()

    rig.wait(obstacle, "the migration has not begun")


def _change_arrived(rig, rng, guest, node, *, may_be_lost):
    guest.lost_files = guest.files if may_be_lost else None
    work.change_state_of(rig, rng, guest, node)
    if guest.files.definition:
        work.edit_guest(rig, guest, node)


STEPS = {
    migrate_guests: 5,
    live_move: 1.5,
    cold_move: 2,
    move_role: 1,
    install_elsewhere: 2,
    drain_and_return: 1,
    troubled_move: 2,
    power_cut_among_holders: 3,
}
"""The weight of each step."""
