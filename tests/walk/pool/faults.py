"""Stops and faults. A planned one may lose nothing, however recent.

A power cut or a killed daemon first waits until the guests are stored. It may lose only the change
that `sudden_power_cut` makes just before it.
"""

import os
import signal
import time
from contextlib import contextmanager, suppress

from tests.cluster.support.commands import mdcadm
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
    time.sleep(rng.uniform(0, longest_s))


def cut(rig, node):
    """Only this host's guests may boot again."""
    rig.cut_power(node)
    checks.check_records(rig)
    rig.model.allow_boots(rig.model.guests_on(node))


def power_cut(rig, rng):
    checks.until_stored(rig)
    cut(rig, pick(rng, rig.holders))
    recover(rig)
    for _ in (guest for guest in rig.model.running if not guest.may_boot):
        rig.report.count("bystanders of a power cut")
    checks.check_order(rig)


def sudden_power_cut(rig, rng):
    """If the change is lost, it must not come back later from the dead host's files."""
    guest = pick(rng, (one for one in rig.model.running if one.files.definition))
    checks.until_stored(rig)
    guest.lost_files = guest.files
    work.edit_guest(rig, guest) if rng.randrange(2) else work.change_state_of(rig, rng, guest)
    cut(rig, guest.node)
    recover(rig)


def two_power_cuts(rig, rng):
    """A guest's next host dies while it restores and starts the guest."""
    if rig.absent:
        raise Impossible
    guest = pick(rng, rig.model.running)
    checks.until_stored(rig)
    cut(rig, guest.node)

    def next_host():
        return next(one.node for one in rig.group().guests if one.name == guest.name)

    rig.wait(lambda: next_host() not in rig.present, f"{guest.name} has no new host")
    pause(rng, 1)
    cut(rig, next_host())
    recover(rig)


def blackout(rig, rng):
    checks.until_stored(rig)
    cut(rig, rig.owner)
    for node in rig.present:
        rig.cut_power(node)
    rng.shuffle(rig.absent)
    recover(rig)


def host_leaves(rig, rng):
    if rig.absent:
        raise Impossible
    rig.cut_power(pick(rng, (node for node in rig.present if node not in rig.holders)))
    if rng.randrange(2):
        checks.settle(rig)


def host_returns(rig, rng):
    rig.boot(pick(rng, rig.absent))
    rig.writer()


def kill_daemon(rig, rng):
    """A holder's daemon takes the embedded array with it, so its guests must boot again."""
    node = pick(rng, rig.present)
    if is_fatal := node in rig.holders or rig.absent:
        checks.until_stored(rig)
        rig.model.allow_boots(None if rig.absent else rig.model.guests_on(node))
    rig.report.log(f"the daemon of {node} is killed")
    rig[node].kill()
    rig.save_daemon_log(node)
    pause(rng, 4 if is_fatal else 1)
    rig[node].start()
    rig.writer()
    checks.settle(rig)


def kill_agent(rig, rng):
    """The next agent finds several changes at once."""
    if not (pid := rig.agent_pid(node := rng.choice([*rig.holders, *rig.candidates_but()]))):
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
    rig.libvirt[guest.node].crash(guest.name)
    guest.crashes, guest.may_boot = guest.crashes + 1, True
    checks.settle(rig)


def stop_libvirtd(rig, rng):
    guest = pick(rng, rig.model.running)
    rig.report.log(f"libvirtd stops on {guest.node}")
    rig.libvirt[guest.node].switch("stopped")
    work.change_state_of(rig, rng, guest)
    pause(rng, 1)
    rig.libvirt[guest.node].switch("stopped", False)
    checks.settle(rig)


@contextmanager
def shutting_down(rig, rng, guests):
    """Some guests change their state as they shut down. A transient guest cannot, because libvirt
    deletes its TPM state in that moment."""
    checks.check_records(rig)
    rig.model.allow_boots(guests)
    writers = [x for x in guests if x.is_running and not x.is_transient and rng.randrange(2)]
    for guest in writers:
        rig.libvirt[guest.node].switch(f"{guest.name}.writes-at-shutdown")
        text = f"shut down on {guest.node}"
        guest.files = guest.files._replace(variables=text, tpm=text)
    yield
    for guest in writers:
        rig.libvirt[guest.node].switch(f"{guest.name}.writes-at-shutdown", False)
    recover(rig)
    checks.check_order(rig)


def stop_and_resume(rig, rng):
    with shutting_down(rig, rng, rig.model.guests):
        rig.insist("--failover-stop", ARRAY)
        if left := [name for node in rig.present for name in rig.libvirt[node].running()]:
            raise Violation(f"{left} still run after the stop")
        if not rig.absent and rng.randrange(2):
            rig.cut_power(rig.owner)
        rig.insist("--failover-resume", ARRAY)


def shut_down_holder(rig, rng):
    if rig.absent:
        raise Impossible
    node = pick(rng, rig.holders)
    with shutting_down(rig, rng, rig.model.guests_on(node)):
        rig.report.log(f"{node} shuts down")
        rig[node].stop()
        rig.cut_power(node)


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
    checks.until_stored(rig)
    cut(rig, rig.model.running[0].node)
    recover(rig)
    checks.check_order(rig)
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
    stop_and_resume: 1,
    shut_down_holder: 1,
    fail_member: 1,
    restore_member: 2,
}
"""The weight of each step."""
