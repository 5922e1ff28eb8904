"""The write gate, and a check that no other code opens a member for writing."""

import ast
import re
import threading
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.metadata.device import DeviceWriter
from mdcluster.write_gate import WriteGate, WriteGateClosedError

ROOT = Path(__file__).parents[2]


class Clock:
    def __init__(self) -> None:
        self.now_ms = 1000

    def __call__(self) -> int:
        return self.now_ms


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def gate(clock: Clock) -> WriteGate:
    return WriteGate(clock)


def test_the_gate_starts_closed(gate: WriteGate) -> None:
    assert not gate.is_open
    with pytest.raises(WriteGateClosedError, match="not the writer"):
        gate.check()
    assert gate.refused_count == 1


def test_the_gate_is_open_until_the_lease_expires(gate: WriteGate, clock: Clock) -> None:
    gate.open(1, 1500)
    clock.now_ms = 1499
    gate.check()
    clock.now_ms = 1500
    assert not gate.is_open
    with pytest.raises(WriteGateClosedError, match="term 1 expired 0 ms ago"):
        gate.check()


def test_a_closed_gate_stays_closed_during_the_lease(gate: WriteGate) -> None:
    gate.open(1, 1500)
    gate.close()
    with pytest.raises(WriteGateClosedError):
        gate.check()
    assert gate.term == 1


def test_an_older_term_never_opens_the_gate(gate: WriteGate) -> None:
    gate.open(3, 1500)
    with pytest.raises(WriteGateClosedError, match="cannot open term 2"):
        gate.open(2, 9000)
    gate.close()
    with pytest.raises(WriteGateClosedError):
        gate.open(2, 9000)
    assert not gate.is_open


@given(
    steps=st.lists(
        st.one_of(
            st.tuples(st.just("open"), st.integers(0, 5), st.integers(0, 2000)),
            st.tuples(st.just("shut"), st.just(0), st.just(0)),
            st.tuples(st.just("wait"), st.just(0), st.integers(0, 500)),
        ),
        max_size=30,
    )
)
def test_the_gate_is_never_open_beyond_the_last_grant(steps: list[tuple[str, int, int]]) -> None:
    clock = Clock()
    gate = WriteGate(clock)
    term, until_ms = 0, 0
    for kind, new_term, number in steps:
        if kind == "wait":
            clock.now_ms += number
        elif kind == "shut":
            gate.close()
            until_ms = 0
        elif new_term < term:
            with pytest.raises(WriteGateClosedError):
                gate.open(new_term, number)
        else:
            gate.open(new_term, number)
            term, until_ms = new_term, number
        assert gate.is_open == (clock.now_ms < until_ms)


def test_a_device_writer_checks_the_gate_before_every_write(
    tmp_path: Path, gate: WriteGate, clock: Clock
) -> None:
    image = tmp_path / "disk"
    image.write_bytes(bytes(16384))
    gate.open(1, 1500)
    with DeviceWriter(str(image), gate.check) as writer:
        writer.write(4096, b"a" * 4096)
        clock.now_ms = 1500
        with pytest.raises(WriteGateClosedError):
            writer.write(8192, b"b" * 4096)
    assert image.read_bytes() == bytes(4096) + b"a" * 4096 + bytes(8192)


def test_another_thread_sees_a_grant_whole_or_not_at_all(clock: Clock) -> None:
    """Term n gets the deadline 1000 * n, so a torn read would pair a term with a wrong deadline."""
    gate = WriteGate(clock)
    done = threading.Event()
    seen: set[tuple[int, int]] = set()

    def look() -> None:
        while not done.is_set():
            seen.add(gate._term_and_deadline)

    thread = threading.Thread(target=look)
    thread.start()
    for term in range(1, 2000):
        gate.open(term, 1000 * term)
    done.set()
    thread.join()
    assert all(until_ms == 1000 * term for term, until_ms in seen)


# The modules that may open files for writing, each with the reason why it bypasses no write gate.
MODULES_THAT_WRITE = {
    "mdcluster/members/sector_backups.py": "old contents of sectors, in the state directory",
    "mdcluster/members/discovery/path_cache.py": "where members were last, in the state directory",
    "mdcluster/metadata/device.py": "DeviceWriter: asks its check before each write",
    "mdcluster/md/io/member.py": "the data path: copying asks the gate, see embedded/sync.py",
    "mdcluster/md/kernel/device/block_size.py": "a loop device over an empty file in memory",
    "mdcluster/md/kernel/sync/thin_copy.py": "copying asks the gate before each write",
    "mdcluster/md/kernel/linux/dm.py": "the control device of device-mapper",
    "mdcluster/md/kernel/device/takeover_file.py": "what a restarted daemon must know, below /run",
    "daemon/monitors/kernel_fitness.py": "a parameter of dm-multipath",
    "mdcluster/md/kernel/selftest/record.py": "the self-test's verdict, in the state directory",
    "mdcluster/md/kernel/selftest/fixtures.py": "the self-test's own loop devices",
    "mdcluster/host/syscalls.py": "md's attributes; copying asks the gate",
    "mdcluster/host/disk_io.py": "a disk's cache mode and rescan attribute, in sysfs",
    "mdcluster/host/earlier_writes.py": "the helpers' lock files, in the run directory",
    "mdcluster/runtime/journal/store.py": "the journal in the state directory",
    "mdcluster/runtime/history.py": "what happened, in the state directory",
    "mdcluster/config/identity.py": "the node's UUID and lock in the state directory",
    "mdcluster/fence/process.py": "the process lock",
    "mdcluster/fence/service_locks.py": "the lock of the services, beside the process lock",
    "mdcluster/fence/watchdog/device.py": "the watchdog of this host",
    "mdcluster/control/server.py": "the lock beside the control socket",
    "mdcluster/host/files.py": "replace_file, whose callers are listed here too",
    "mdcluster/host/caches/disks.py": "a virtio disk's cache mode, in sysfs",
    "mdcluster/failover/host/lvm_locks.py": "LVM's lock file of a volume group, and its notice",
    "mdcluster/hostfiles.py": "units, rules and manual pages, at installation",
    "mdcluster/failover/host/cgroups.py": "cgroup.freeze of a failover's units",
    "mdcluster/failover/host/commands.py": "markers of the agent's children, in the run directory",
    "mdcluster/handlers/failover/launcher.py": "the agent's log in the run directory",
    "daemon/failover_agent.py": "the agent's lock and pid file in the run directory",
    "mdcluster/failover/host/network.py": "promote_secondaries of an interface",
    "mdcluster/failover/model/records.py": "orders, lease and report in the run directory",
    "mdcluster/failover/host/systemd.py": "unit files below /run/systemd",
    "mdcluster/failover/guests/pool/blobs.py": "the guests' bundles, in the run directory",
    "mdcluster/failover/guests/pool/packing.py": "a guest's files in libvirt's directories",
    "mdcluster/failover/guests/permits.py": "the hook's permits, in the run directory",
    "mdcluster/failover/guests/pool/receipts.py": "what libvirt had, in the state directory",
    "daemon/shutdown_guard/deadline.py": "the SysRq trigger, and its own command line",
    "daemon/shutdown_guard/guard.py": "the flags of network interfaces in sysfs",
    "daemon/storage_test/context.py": "what a storage test must clean up, in the state directory",
    "daemon/storage_test/marked.py": "blank LUNs that show the test's mark, never a member",
    "daemon/host_changes.py": "configuration files of the host, for --setup and --doctor --fix",
    "daemon/tuning/apply.py": "settings in sysfs, with the administrator's consent",
    "daemon/tuning/command_timeouts.py": "the command timeout of members, in sysfs",
    "mdcluster/fence/reservations/path_admission.py": "udev's pipe and the held paths, in /run",
    "mdcluster/md/kernel/device/deletion.py": "its marker in the run directory",
    "mdcluster/md/kernel/linux/queueing.py": "transport timeouts in sysfs, and their old values",
    "mdcluster/host/file_trials.py": "scratch files in the daemon's own directories",
    "mdcluster/md/kernel/selftest/start_trial.py": "md's control file, to which it writes nothing",
    "mdcluster/members/write_trial.py": "a member, to which it writes no bytes",
    "mdcluster/runtime/journal/trial.py": "the journal's first byte, which does not change",
    "daemon/mdstat/publisher.py": "the copy of /proc/mdstat in the run directory",
    "daemon/provision/server.py": "its replies, and its lock in the run directory",
    "daemon/revocation.py": "the names of revoked nodes, in the state directory",
    "daemon/sandbox/supervisor.py": "logs and pid files of --sandbox",
    "daemon/sandbox/files.py": "configuration and empty disk images of a new sandbox",
    "tools/inspection/copies.py": "new files with copies of sectors, never an existing path",
    "tools/inspection/extract.py": "a new image file, never an existing path",
    "tools/monitor/command.py": "the pid file, and /dev/null, of --monitor --daemonise",
    "tools/commands/support_bundle.py": "a new archive, never an existing path",
    "tools/pages.py": "the pages and completions of a checkout, made anew",
    "tools/output.py": "/dev/null in place of a closed stdout",
}
WORTH_PARSING = re.compile(r"O_(RDWR|WRONLY|APPEND)|write_(bytes|text)|replace_file|open\(")


def test_nothing_else_opens_files_for_writing() -> None:
    found = set()
    for folder in ("mdcluster", "daemon", "tools"):
        for path in (ROOT / folder).rglob("*.py"):
            source = path.read_text(encoding="utf-8")
            if WORTH_PARSING.search(source) and _opens_for_writing(ast.parse(source)):
                found.add(str(path.relative_to(ROOT)))
    assert found == set(MODULES_THAT_WRITE)


def _name_of(called: ast.expr) -> str:
    return called.attr if isinstance(called, ast.Attribute) else getattr(called, "id", "")


def _opens_for_writing(tree: ast.AST) -> bool:
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and node.attr in ("O_RDWR", "O_WRONLY", "O_APPEND"):
            return True
        if isinstance(node, ast.Attribute) and node.attr in ("write_bytes", "write_text"):
            return True
        if isinstance(node, ast.Call) and _name_of(node.func) == "replace_file":
            return True
        if isinstance(node, ast.Call) and _name_of(node.func) == "open":
            # The mode is the second argument of `open`, but the first of `Path.open`.
            after_path = 1 if isinstance(node.func, ast.Name) else 0
            modes = [a.value for a in node.args[after_path:][:1] if isinstance(a, ast.Constant)]
            modes += [k.value.value for k in node.keywords if isinstance(k.value, ast.Constant)]
            if any(isinstance(m, str) and set(m) & set("wax+") and len(m) < 4 for m in modes):
                return True
    return False
