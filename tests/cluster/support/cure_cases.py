"""The cures of --why and TROUBLESHOOTING.md. Each case causes a fault and cures it.

`tests/unit/conventions/test_troubleshooting_coverage.py` fails until a new cause has a case here,
or an entry in `TESTED_ELSEWHERE`.
"""

import json
import re
import resource
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager

from tests.cluster.support import fork_server
from tests.cluster.support.commands import run
from tests.cluster.support.disk_faults import make_unreadable, medium_fault_file
from tests.cluster.support.harness import TIMEOUT_S, free_ports
from tests.cluster.support.images import superblock
from tests.cluster.support.pattern_io import pattern_io
from tests.cluster.support.two_nodes import QuorumDisk

CASES = {}
TESTED_ELSEWHERE = {
    "unchecked": "cluster/test_what_if.py::test_a_node_that_returns_with_a_defect_is_never_healthy",
    "fork": "cluster/test_fork.py::test_a_fork_is_named_left_alone",
    "Resolve a fork": "cluster/test_fork.py::test_the_other_half_is_read_and_kept",
    "The old cluster returns": "cluster/test_old_site.py::test_the_old_site_boots",
    "requests": "cluster/test_evidence.py::test_a_last_copy_is_unplugged",
    "queued": "cluster/test_sync_budget.py::test_syncs_queue_by_urgency",
    "slow": "cluster/test_evidence.py::test_a_slow_path_is_told_from_a_slow_disk",
    "failover": "cluster/test_failover_commands.py::test_a_failover_that_keeps_failing",
    "forecast": "cluster/test_what_if.py::test_lost_luns_lower_health",
    "guest": "cluster/test_guests.py::test_a_guest_is_restarted_or_reported_while_the_others_stay",
    "moving": "cluster/test_failover_commands.py::test_daily_work",
    "maintenance": "cluster/test_failover_commands.py::test_daily_work",
    "unfinished": "cluster/test_unfinished_checks.py::test_interrupted_work_is_reported",
    "abandoned": "cluster/test_unfinished_checks.py::test_interrupted_work_is_reported",
    "crashing": "unit/daemon/test_daemon_tasks.py::test_each_monitor_is_restarted_and_shown",
    # These cases occur only with the kernel driver.
    "path": "vm/test_sites.py::test_an_outage_fails_no_member",
    "nvme": "vm/test_nvme_box.py::test_the_printed_cures_bring_a_box_back",
    "ungated": "vm/test_upgrade.py::test_all_daemons_die_in_a_resync_and_one_node_is_upgraded_late",
    "catching_up": "vm/test_proofs.py::test_daemon_killed_and_restarted",
    "leaving": "vm/test_policy_leave.py::test_node_that_cannot_write_a_member_leaves",
    "A member is visible by two paths": "vm/test_cures.py::test_a_full_disk",
    "Interrupted adoption": "vm/test_cures_adoption.py::test_udev_has_assembled",
}


def cures(*topics):
    def register(case):
        CASES[case] = topics
        return case

    return register


def until_causes(admin, node, *causes):
    """Wait until `node` reports all `causes` at once, in --why or among the cluster's problems."""

    def named():
        found = {wait.cause for wait in admin.cluster[node].status().problems}
        return found | {wait["cause"] for wait in admin.waits(node)}

    admin.cluster.until(lambda: named().issuperset(causes), f"{node} names {causes}")


def writer_first(admin):
    """Return the three daemons, with the writer first."""
    writer = admin.cluster.writer().name
    return [admin.cluster.traced(name) for name in (writer, *"abc".replace(writer, ""))]


def edit(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def configure(admin, text):
    for daemon in admin.cluster.daemons.values():
        daemon.config.write_text(f"{daemon.config.read_text()}\n{text}\n")


def own_clusterips(daemon, old, new):
    text = daemon.clusterips.read_text()
    daemon.clusterips = daemon.base / "clusterips"
    daemon.clusterips.write_text(text)
    edit(daemon.clusterips, old, new)


@contextmanager
def fault(daemon, name, text=""):
    daemon.set_fault(name, text)
    yield
    (daemon.faults / name).unlink()


@contextmanager
def background_mdcadm(daemon, *words):
    """Run mdcadm in the background during the `with` block, then assert that it succeeds."""
    program = [sys.executable, "-m", "mdcluster.tools.mdcadm", f"--socket={daemon.socket}"]
    with subprocess.Popen([*program, *map(str, words)], stderr=subprocess.PIPE) as client:
        try:
            yield
            said = client.communicate(timeout=TIMEOUT_S)[1]
        finally:
            client.kill()
    assert client.returncode == 0, said


def assert_healthy(admin):
    admin.verify(*"abc")
    admin.until_all_show("healthy")


# --- cluster and nodes ---------------------------------------------------------------------------


@cures("writer", "lease", "Lost quorum")
def nodes_are_cut_off_or_down(admin):
    admin.create()
    _, cut, down = writer_first(admin)
    with fault(cut, "cut"):
        until_causes(admin, cut.name, "lease")
    assert_healthy(admin)
    for daemon in (cut, down):
        daemon.kill()
    until_causes(admin, admin.cluster.live_daemons[0].name, "writer")
    for daemon in (cut, down):
        daemon.start()


@cures("refused", "clusterips", "timing")
def files_differ(admin):
    admin.create()
    odd = admin.cluster["c"]
    odd.stop()
    own_clusterips(odd, " a\n", " x\n")
    odd.start()
    until_causes(admin, "a", "refused")
    edit(odd.clusterips, " x\n", " a priority=101\n")
    admin("c", "--reload")
    until_causes(admin, "a", "clusterips")
    edit(odd.clusterips, " priority=101", "")
    admin("c", "--reload")
    assert_healthy(admin)
    for name in "abc":
        edit(admin.cluster[name].config, "[paths]", "[timing]\nevict_ms = 3300\n[paths]")
        admin(name, "--reload")
        if name == "a":
            until_causes(admin, "a", "timing")


@cures("link", "witness")
def a_link_and_the_witness_are_down(admin):
    cluster, disk = admin.cluster, QuorumDisk(admin.cluster.base / "quorum")
    ports = free_ports(6)
    for name, port in zip("abc", ports[:3], strict=True):
        edit(cluster.clusterips, f" {name}\n", f",127.0.0.1:{port} {name}\n")
    configure(admin, disk.settings)
    admin.create()
    admin.until_all_show("healthy")
    cluster["c"].stop()
    for right, wrong in zip(ports[:3], ports[3:], strict=True):
        own_clusterips(cluster["c"], f":{right} ", f":{wrong} ")
    cluster["c"].start()
    disk.kill()
    until_causes(admin, "a", "link", "witness")
    disk.start()
    cluster["c"].stop()
    cluster["c"].clusterips = cluster.clusterips
    cluster["c"].start()


@cures("vote", "The daemon does not start")
def a_daemon_does_not_start(admin):
    admin.create()
    daemon = admin.cluster["c"]

    def exit_code():
        daemon.start()
        return daemon.wait_exit()

    assert fork_server.run(daemon.command()).returncode == 2
    daemon.stop()
    edit(daemon.config, "[paths]", "[paths")
    assert exit_code() == 1
    edit(daemon.config, "[paths\n", "[paths]\n")
    with socket.create_server(("127.0.0.1", daemon.port)):
        assert exit_code() == 4
    daemon.socket.mkdir()
    assert exit_code() == 5
    daemon.socket.rmdir()
    daemon.start()
    assert_healthy(admin)
    daemon.stop()
    (daemon.state_dir / "journal").write_bytes(b"damaged" * 1000)
    assert exit_code() == 3
    shutil.rmtree(daemon.state_dir)

    def connections():
        lines = admin.cluster["a"].log_lines
        return sum((line["event"], line.get("name")) == ("node_up", daemon.name) for line in lines)

    # Node b may hear the new identity first, and a's --why would then show b's report.
    before = connections()
    daemon.start()
    admin.cluster.until(lambda: connections() > before, "a hears the new identity")
    admin.cure("a", "vote")


@cures("answer", "fencing", "unreleased", "apply", "A node that ran the array has crashed")
def a_node_is_silent(admin):
    admin.create()
    writer, silent, other = writer_first(admin)
    silent.freeze()
    until_causes(admin, other.name, "answer")
    with background_mdcadm(other, "r", "--fail", admin.legs[1]):
        until_causes(admin, other.name, "fencing", "unreleased", "apply")
        shutil.rmtree(admin.cluster.base / "lock")  # No process lock can now prove the node dead.
        silent.kill()
        admin.cure(other.name, "fencing")
    assert pattern_io(admin.cluster, "write -P 7 0 64k", writer.name)
    silent.start()
    admin.cure(other.name, "degraded")


@cures("state_directory", "quorum", "prepare")
def a_change_waits(admin):
    admin.create()
    # A restart clears the bitmaps now. Later, the file size limit would fail that write too.
    admin.cluster.stop_array("r")
    admin("a", "--assemble", "r")
    writer, one, other = writer_first(admin)
    size = (one.state_dir / "journal").stat().st_size
    resource.prlimit(one.pid, resource.RLIMIT_FSIZE, (size + 10, resource.RLIM_INFINITY))
    with background_mdcadm(writer, "r", "--add", admin.legs[2]):
        until_causes(admin, writer.name, "state_directory")
        resource.prlimit(one.pid, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY,) * 2)
    assert_healthy(admin)
    with (
        fault(one, "slow-journal", "1500"),
        fault(other, "slow-journal", "1500"),
        background_mdcadm(writer, "r", "--remove", admin.legs[2]),
    ):
        until_causes(admin, writer.name, "quorum")
    assert_healthy(admin)
    writer, one, _ = writer_first(admin)
    one.freeze()
    with background_mdcadm(writer, "r", "--add", "--force", admin.legs[2]):
        until_causes(admin, writer.name, "prepare")
        one.thaw()


@cures("superblocks", "unknown", "Rebuild the cluster")
def state_directories_are_outdated_or_lost(admin):
    cluster = admin.cluster
    admin.create()
    for daemon in cluster.live_daemons:
        daemon.kill()
        shutil.copytree(daemon.state_dir, daemon.base / "backup")
    cluster.start_all()
    cluster.raise_term(by=5)  # The restored nodes must not reach this term by their own elections.
    for change in ("--add", "--remove") * 2:
        admin("a", "r", change, admin.legs[2])
    for daemon in cluster.live_daemons:
        daemon.kill()
        shutil.rmtree(daemon.state_dir)
        (daemon.base / "backup").rename(daemon.state_dir)
    cluster.start_all()
    until_causes(admin, "a", "superblocks")

    for daemon in cluster.live_daemons:
        daemon.kill()
        daemon.state_dir.rename(daemon.base / "state.old")
        daemon.state_dir.mkdir(mode=0o700)
    compared = json.loads(run("mdcinspect", "--json", "compare", *admin.legs[:2]).stdout)
    members = compared["compare"][0]["members"]
    current = [one["device"] for one in members if one["word"] in ("wins", "resyncing")]
    cluster.start_all()
    until_causes(admin, "a", "unknown")
    admin("a", "--adopt", "--force", *current)


# --- arrays --------------------------------------------------------------------------------------


@cures("degraded", "paused", "readonly", "The array was stopped")
def the_array_is_paused_read_only_or_stopped(admin):
    admin.create()
    for option, cause in (("--pause", "paused"), ("--readonly", "readonly")):
        admin.cluster.until(lambda o=option: "in use" not in admin("b", o, "r", code=None), "idle")
        admin.cure("c", cause)
        assert_healthy(admin)
    admin("b", "r", "--fail", admin.legs[1])
    admin("b", "--zero-superblock", admin.legs[1], code=2)
    admin.cluster.stop_array("r")
    admin("b", "--assemble", "--run", "/dev/md/r")
    admin("b", "r", "--remove", admin.legs[1])
    admin("b", "--zero-superblock", admin.legs[1])
    admin("b", "r", "--add", admin.legs[2])


@cures("io_error", "unreadable")
def the_last_copy_is_bad(admin):
    cluster = admin.cluster
    admin.create()
    start = superblock(admin.legs[0]).data_offset_sectors
    pools = [medium_fault_file(admin, f"full-{leg.name}") for leg in admin.legs[:2]]
    for pool in pools:
        pool.write_text(str(start + 8192))
    assert not pattern_io(cluster, "write 5M 4k", "c")
    until_causes(admin, "a", "io_error")
    for pool in pools:
        pool.unlink()
    admin.cure("a", "degraded")
    cluster.until_in_sync("r")
    assert pattern_io(cluster, "write -P 9 5M 4k", "c") and pattern_io(cluster, "read -P 9 5M 4k")
    cluster["c"].stop()  # Without a restart, the node would report the I/O error for a minute.
    cluster["c"].start()
    assert_healthy(admin)

    for leg in range(2):
        make_unreadable(admin, leg, 2)
    assert not pattern_io(cluster, "read 2M 4k")
    until_causes(admin, "b", "unreadable")
    assert pattern_io(cluster, "write -P 7 2M 4k", "b")


@cures("member", "runner", "A member is missing", "An array does not start")
def a_member_is_out_of_reach(admin):
    admin.create()
    daemon = admin.cluster.traced("c")
    for restored in (True, False):
        daemon.stop()
        with fault(daemon, "eio-m1"):
            daemon.start()
            until_causes(admin, "c", "member", "runner")
            if not restored:
                admin("c", "r", "--fail", superblock(admin.legs[1]).device_uuid)
                admin.verify(*"abc")
        if not restored:
            admin.cure("c", "degraded")
        assert_healthy(admin)


@cures("left")
def a_node_has_left(admin):
    configure(admin, '[policy]\nlocal_fault = "leave"')
    admin.create()
    daemon = writer_first(admin)[1]
    for restart in (False, True):
        with fault(daemon, "eio-m1"):
            pattern_io(admin.cluster, "write -P 7 0 4k", daemon.name)
            until_causes(admin, daemon.name, "left")
        if restart:
            daemon.stop()
            daemon.start()
        else:
            admin(daemon.name, "--assemble", "r")
        assert_healthy(admin)


@contextmanager
def release_waiting_for(admin, *lost):
    """Hide the `lost` members once --release is committed. Yield the node that runs the command."""
    writer, other, _ = writer_first(admin)
    with ExitStack() as stack:
        with fault(writer, "refuse-superblocks", " ".join(leg.name for leg in lost)):
            stack.enter_context(background_mdcadm(other, "--release", "r"))
            until_causes(admin, other.name, "release")
            for leg in lost:
                leg.rename(admin.cluster.base / f"away-{leg.name}")
        yield other.name


def bring_back(admin, *legs):
    for leg in legs:
        (admin.cluster.base / f"away-{leg.name}").rename(leg)


@cures("release", "Recover data without the cluster")
def a_release_waits_and_only_disks_are_left(admin):
    legs = admin.legs
    admin.create()
    examined = subprocess.run(["mdadm", "-E", legs[0]], capture_output=True, text=True, check=False)
    offset = int(re.search(r"Data Offset : (\d+)", examined.stdout)[1]) * 512
    assert legs[0].read_bytes()[offset:].startswith(b"\7" * (4 << 20))

    with release_waiting_for(admin, legs[1]):
        bring_back(admin, legs[1])
    assert not any(superblock(leg).has_guard_bit for leg in legs[:2])

    writer, other, _ = writer_first(admin)
    writer.arm_freeze("superblock")
    with background_mdcadm(other, "--adopt", "--shared", *legs[:2]):
        writer.until_frozen()
        writer.kill()
    writer.start()


@cures("release")
def a_release_goes_on_without_a_member(admin):
    admin.create()
    with release_waiting_for(admin, admin.legs[1]) as node:
        admin(node, "r", "--fail", "detached")
    assert not superblock(admin.legs[0]).has_guard_bit
    admin(node, "-CR", "r", "-l1", "-n2", admin.legs[0], "missing")
    admin(node, "r", "--add", admin.legs[2])


@cures("release")
def a_release_has_lost_all_members(admin):
    admin.create()
    with release_waiting_for(admin, *admin.legs[:2]) as node:
        admin(node, "--forget", "r")
    bring_back(admin, *admin.legs[:2])
    admin(node, "--adopt", "--force", *admin.legs[:2])


@cures("Only an outdated member is visible")
def only_an_outdated_member_is_left(admin):
    cluster = admin.cluster
    admin.create()
    admin("a", "r", "--fail", admin.legs[1])
    for daemon in cluster.live_daemons:
        daemon.kill()
    admin.legs[0].unlink()
    cluster.start_all()
    admin.until_all_show("blocked")
    advice = "--stop r --all-nodes mdcadm --forget r mdcadm --adopt --force DEVICE"
    cluster.until(lambda: advice in " ".join(admin("b", "--why").split()), "the cure is named")
    admin("b", "--stop", "r")
    admin("b", "--forget", "r")
    admin("b", "--adopt", "--force", admin.legs[1])
    admin("b", "r", "--add", admin.legs[2])


@cures("A superblock was overwritten", "A clone of a member is visible", "clone")
def a_member_was_cloned_or_overwritten(admin):
    cluster, legs = admin.cluster, admin.legs
    admin.create()
    cluster.stop_array("r")
    for daemon in cluster.live_daemons:
        daemon.kill()
    clone = shutil.copy(legs[0], cluster.images / "clone")
    cluster.start_all()
    assert str(clone) in admin("b", "--assemble", "r", code=1)
    until_causes(admin, "b", "clone")
    clone.unlink()
    admin("b", "--assemble", "r")
    assert_healthy(admin)
    cluster.stop_array("r")
    with legs[0].open("r+b") as file:
        file.write(bytes(8192))
    admin("b", "--assemble", "--force", "/dev/md/r", *legs[:2])


# --- resync, recovery and check ------------------------------------------------------------------


@cures("retry", "pace", "holds", "change", "suspended")
def a_sync_does_not_advance(admin):
    configure(admin, "[resync]\nspeed_max_kib = 512\nwindow_min_kib = 256\nwindow_max_kib = 256")
    admin.create()
    writer, one, other = writer_first(admin)
    with fault(writer, "refuse-sync"):
        admin(one.name, "r", "--fail", admin.legs[1], "--add", admin.legs[2])
        until_causes(admin, one.name, "retry")
    until_causes(admin, one.name, "pace")
    other.freeze()
    until_causes(admin, one.name, "holds")
    with background_mdcadm(one, "r", "--fail", admin.legs[1]):
        until_causes(admin, one.name, "change")
        other.thaw()
    writer.freeze_at("copy", 0)
    until_causes(admin, one.name, "suspended")
    writer.thaw()
    for name in "abc":
        edit(admin.cluster[name].config, "speed_max_kib = 512", "speed_max_kib = 0")
        admin(name, "--reload")


@cures("md_hangs")
def md_hangs(admin):
    admin.create()
    writer, hung, _ = writer_first(admin)
    with fault(hung, "hang-hold"):
        admin(writer.name, "r", "--fail", admin.legs[1], "--add", admin.legs[2])
        until_causes(admin, hung.name, "md_hangs")
        hung.kill()  # For the embedded driver, a restart of the daemon equals a reboot.
    hung.start()


@cures("pass")
def an_exclusive_array_has_no_owner(admin):
    admin.create()
    admin.cluster.until(lambda: "in use" not in admin("a", "--exclusive", "r", code=None), "idle")
    admin("a", "--deactivate", "r")
    admin("b", "r", "--fail", admin.legs[1], "--add", admin.legs[2])
    until_causes(admin, "c", "pass")
    admin("c", "--wait", "r")
    admin("c", "--shared", "r")
    admin("c", "--assemble", "r")


@cures("two_owners")
def a_migration_is_not_finished(admin):
    admin.create()
    admin.cluster.until(lambda: "in use" not in admin("a", "--exclusive", "r", code=None), "idle")
    admin("b", "--activate", "--migrate", "r")
    until_causes(admin, "c", "two_owners")
    admin("b", "--deactivate", "r")
    admin("a", "--shared", "r")
    admin("a", "--assemble", "r")
