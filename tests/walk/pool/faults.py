"""Moves, stops and faults. A planned one may lose nothing, however recent.

A power cut or a killed daemon first waits until the guests are stored. It may lose only the change
that `sudden_power_cut` makes just before it.
"""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from tests.cluster.support.commands import mdcadm
from tests.timings import stretch
from tests.walk.pool import checks, work
from tests.walk.pool.rig import ARRAY, IMAGE_MIB
from tests.walk.pool.work import Impossible, pick
from tests.walk.report import Violation

CRASHES_MAX = 2
"""The failover gives up on a guest that keeps crashing."""
UNSEEN_WORK = work.install, work.edit, work.change_state, work.delete, work.rename, work.copy


def recover(rig):
    """Boot hosts until there are a quorum and a candidate. The longest absence ends first."""
    if len(rig.present) < 2:
        rig.model.allow_boots()
    while len(rig.present) < 2 or not set(rig.present) & set(rig.candidates):
        rig.boot(rig.absent[0])
    checks.settle(rig)


def pause(rng, longest_s):
    time.sleep(rng.uniform(0, longest_s) * stretch())


def cut_owner(rig):
    rig.cut_power(rig.owner)
    checks.check_records(rig)
    rig.model.allow_boots()


def power_cut(rig, _):
    checks.until_stored(rig)
    cut_owner(rig)
    recover(rig)
    checks.check_order(rig)


def sudden_power_cut(rig, rng):
    """If the change is lost, it must not come back later from the dead host's files."""
    guest = pick(rng, (one for one in rig.model.running if one.files.definition))
    checks.until_stored(rig)
    guest.lost_files = guest.files
    work.edit_guest(rig, guest) if rng.randrange(2) else work.change_state_of(rig, rng, guest)
    cut_owner(rig)
    recover(rig)


def two_power_cuts(rig, rng):
    """The next owner dies while it restores and starts the guests."""
    if rig.absent:
        raise Impossible
    checks.until_stored(rig)
    cut_owner(rig)
    rig.wait(lambda: rig.group().owner not in rig.present, "there is no new owner")
    rig.owner = rig.group().owner
    pause(rng, 1)
    cut_owner(rig)
    recover(rig)


def blackout(rig, rng):
    checks.until_stored(rig)
    cut_owner(rig)
    for node in rig.present:
        rig.cut_power(node)
    rng.shuffle(rig.absent)
    recover(rig)


def host_leaves(rig, rng):
    if rig.absent:
        raise Impossible
    rig.cut_power(pick(rng, (node for node in rig.present if node != rig.owner)))
    if rng.randrange(2):
        checks.settle(rig)


def host_returns(rig, rng):
    rig.boot(pick(rng, rig.absent))
    rig.writer()


def kill_daemon(rig, rng):
    """The owner's daemon takes the embedded array with it, so its guests must boot again."""
    node = pick(rng, rig.present)
    if is_fatal := node == rig.owner or rig.absent:
        checks.until_stored(rig)
        rig.model.allow_boots()
    rig.report.log(f"the daemon of {node} is killed")
    rig[node].kill()
    rig.save_daemon_log(node)
    pause(rng, 4 if is_fatal else 1)
    rig[node].start()
    rig.writer()
    checks.settle(rig)


def kill_agent(rig, rng):
    """The next agent finds several changes at once."""
    if not (pid := rig.agent_pid(node := rng.choice([rig.owner, rig.owner, *rig.standbys]))):
        raise Impossible
    rig.report.log(f"the agent of {node} is killed")
    os.kill(pid, signal.SIGSTOP)
    for _ in range(3):
        with suppress(Impossible):
            rng.choice(UNSEEN_WORK)(rig, rng)
            checks.check_now(rig)
    os.kill(pid, signal.SIGKILL)
    rig.wait(lambda: rig.agent_pid(node) in (0, pid), "there is no new agent")


def crash_guest(rig, rng):
    guest = pick(rng, (one for one in rig.model.running if one.crashes < CRASHES_MAX))
    checks.until_stored(rig)
    rig.report.log(f"{guest.name} crashes")
    rig.libvirt[rig.owner].crash(guest.name)
    guest.crashes, guest.may_boot = guest.crashes + 1, True
    checks.settle(rig)


def stop_libvirtd(rig, rng):
    guest = pick(rng, rig.model.running)
    rig.report.log(f"libvirtd stops on {rig.owner}")
    rig.libvirt[rig.owner].switch("stopped")
    work.change_state_of(rig, rng, guest)
    pause(rng, 1)
    rig.libvirt[rig.owner].switch("stopped", False)
    checks.settle(rig)


@contextmanager
def shutting_down(rig, rng):
    """Some guests change their state as they shut down. A transient guest cannot, because libvirt
    deletes its TPM state in that moment."""
    libvirt, text = rig.libvirt[rig.owner], f"shut down on {rig.owner}"
    checks.check_records(rig)
    rig.model.allow_boots()
    writers = [x for x in rig.model.running if not x.is_transient and rng.randrange(2)]
    for guest in writers:
        libvirt.switch(f"{guest.name}.writes-at-shutdown")
        guest.files = guest.files._replace(variables=text, tpm=text)
    yield
    for guest in writers:
        libvirt.switch(f"{guest.name}.writes-at-shutdown", False)
    recover(rig)
    checks.check_order(rig)


def cold_move(rig, rng):
    target = pick(rng, rig.standbys)
    with shutting_down(rig, rng):
        rig.insist("--failover-move", ARRAY, target, "--cold")


def stop_and_resume(rig, rng):
    with shutting_down(rig, rng):
        rig.insist("--failover-stop", ARRAY)
        if left := [name for node in rig.present for name in rig.libvirt[node].running()]:
            raise Violation(f"{left} still run after the stop")
        if not rig.absent and rng.randrange(2):
            rig.cut_power(rig.owner)
        rig.insist("--failover-resume", ARRAY)


def shut_down_owner(rig, rng):
    if rig.absent:
        raise Impossible
    with shutting_down(rig, rng):
        rig.report.log(f"{rig.owner} shuts down")
        rig[rig.owner].stop()
        rig.cut_power(rig.owner)


def forget_snapshots(rig):
    """libvirt migrates no guest that has a record of a snapshot."""
    for record in rig.libvirt[rig.owner].root.glob("var/lib/libvirt/qemu/snapshot/*/*.xml"):
        record.unlink()


def live_move(rig, rng):
    target = pick(rng, rig.standbys)
    forget_snapshots(rig)
    rig.insist("--failover-move", ARRAY, target)
    checks.settle(rig)


def troubled_move(rig, rng):
    """Hold one guest's migration, change the guests that have arrived, and then perhaps kill."""
    source, target, held = rig.owner, pick(rng, rig.standbys), pick(rng, rig.model.running)
    step = rng.choice(("copying", "arrived", "gone"))
    victim = rng.choice([None] if rig.absent else [None, source, target])
    checks.until_stored(rig)
    forget_snapshots(rig)
    rig.libvirt[source].switch(switch := f"{held.name}.held-{step}")
    with ThreadPoolExecutor() as pool:
        try:
            _move_until(
                rig, pool, target, lambda: rig.libvirt[source].migration_step(held.name) == step
            )
            checks.check_records(rig)
            for guest in rig.model.running:
                if guest is not held and rig.libvirt[target].pid(guest.name):
                    _change_arrived(rig, rng, guest, target, may_be_lost=victim == target)
            if victim:
                rig.model.allow_boots()
                rig.cut_power(victim)
        finally:
            rig.libvirt[source].switch(switch, False)
    recover(rig)


def _move_until(rig, pool, target, is_held):
    commands = []

    def obstacle():
        if not commands or commands[-1].done():
            rig.report.log(commands[-1].result().stderr if commands else f"a move to {target}")
            commands.append(pool.submit(rig.mdcadm, "--failover-move", ARRAY, target))
        return not is_held()

    rig.wait(obstacle, "the migration has not begun")


def _change_arrived(rig, rng, guest, node, *, may_be_lost):
    guest.lost_files = guest.files if may_be_lost else None
    work.change_state_of(rig, rng, guest, node)
    if guest.files.definition:
        work.edit_guest(rig, guest, node)


def fail_member(rig, rng):
    if rig.failed_member:
        raise Impossible
    rig.failed_member = pick(rng, rig.members)
    rig.members.remove(rig.failed_member)
    rig.insist(ARRAY, "--fail", rig.failed_member)


def restore_member(rig, rng):
    """Afterwards, the walk may fail the other member, so this one must have all guests."""
    if not (member := rig.failed_member):
        raise Impossible
    rig.insist(ARRAY, "--remove", member)
    if rng.randrange(2):
        rig.insist(ARRAY, "--re-add", member)
    else:
        rig.insist(ARRAY, "--add", member := rig.image(f"z{rig.model.next_number()}", IMAGE_MIB))
    words = "--detail", "--test", ARRAY
    rig.wait(lambda: mdcadm(rig, rig.owner, *words).returncode, "the array is degraded")
    rig.members.append(member)
    rig.failed_member = None


def finish(rig):
    """Whatever the last steps have changed must survive a takeover too."""
    power_cut(rig, None)
    checks.check_now(rig)


STEPS = {
    power_cut: 3,
    sudden_power_cut: 1,
    two_power_cuts: 1,
    blackout: 0.5,
    host_leaves: 2,
    host_returns: 4,
    kill_daemon: 1,
    kill_agent: 1.5,
    crash_guest: 1,
    stop_libvirtd: 0.5,
    cold_move: 1.5,
    stop_and_resume: 1,
    shut_down_owner: 1,
    live_move: 2,
    troubled_move: 2,
    fail_member: 1,
    restore_member: 2,
}
"""The weight of each step."""
