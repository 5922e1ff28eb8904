"""User errors and accidents, which must end in one clear message and an exit code.

A refused command must change nothing. Afterwards, the images have the same data, and each node
reports the same details of every array.
"""

import hashlib
import os
import resource
import shutil
import signal
import socket
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from mdcluster.control.arrays import ArrayDetail, ArrayList
from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import ArrayArgs, MemberArgs, NoArgs, Verb
from mdcluster.metadata import superblock as sb
from tests.cluster.support import fork_server
from tests.cluster.support.command_results import create, mdcadm, mdcadm_command
from tests.cluster.support.harness import DAEMON, TIMEOUT_S, Cluster, Daemon, free_ports
from tests.cluster.support.images import allocated_extents, data_area, superblock
from tests.cluster.support.request_catcher import RequestCatcher, send_again
from tests.cluster.support.traced import TracedCluster
from tests.unit.metadata.images import superblock as some_superblock

pytestmark = pytest.mark.cluster

MIB = 8
HOUR_MS = 3_600_000


# --- helpers -------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ClusterSnapshot:
    """The image digests and per-node array details that a refused command must not change."""

    images: dict[str, str]
    arrays: dict[str, tuple[ArrayDetail, ...]]


def take_snapshot(cluster: Cluster) -> ClusterSnapshot:
    files = sorted(path for path in cluster.images.iterdir() if path.is_file())
    arrays = {daemon.name: arrays_of(daemon) for daemon in cluster.live_daemons}
    members = {m.path for told in arrays.values() for array in told for m in array.members}
    contents = {path.name: image_digest(path, member=str(path) in members) for path in files}
    return ClusterSnapshot(contents, arrays)


def image_digest(image: Path, *, member: bool) -> str:
    """Return a digest of the image. For a member, omit metadata that periodic commits change."""
    kept = replace(superblock(image), events=0, utime=0) if member else None
    data = data_area(image) if member else repr(allocated_extents(image)).encode()
    return f"{kept} {hashlib.sha256(data).hexdigest()}"


def arrays_of(daemon: Daemon) -> tuple[ArrayDetail, ...]:
    """Return the --detail data of all arrays, without the fields that change by themselves."""
    told = (detail(daemon, name) for name in names(daemon))
    return tuple(
        array._replace(waiting=(), problems=(), serving=(), events=0, updated_s=0) for array in told
    )


def detail(daemon: Daemon, name: str) -> ArrayDetail:
    with daemon.client() as client:
        return client.query(Verb.DETAIL, ArrayArgs(name), ArrayDetail)


def names(daemon: Daemon) -> list[str]:
    with daemon.client() as client:
        return [array.name for array in client.query(Verb.ARRAYS, NoArgs(), ArrayList).arrays]


def wait_for_sync(daemon: Daemon, name: str) -> None:
    assert mdcadm(daemon, "--wait", name).code in (0, 1)  # 1 means that no sync was running.


def states(daemon: Daemon, name: str) -> list[str]:
    return [str(member.state) for member in detail(daemon, name).members]


def others_than(cluster: Cluster, one: Daemon) -> list[Daemon]:
    return [daemon for daemon in cluster.daemons.values() if daemon is not one]


# --- commands that are refused -------------------------------------------------------------------


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes with the array `taken` on i0 and i1, and various unsuitable images."""
    with TracedCluster(tmp_path_factory.mktemp("lab")) as cluster:
        cluster.start_all()
        writer = cluster.writer()
        images = [cluster.image(f"i{leg}", MIB) for leg in range(2)]
        assert create(writer, "taken", *images).code == 0
        cluster.until_running("taken", cluster.daemons)  # A late join would change the details.
        for daemon in cluster.live_daemons:
            cluster.until(lambda d=daemon: d.status().health == "healthy", "it has its I/O lease")
        for name in ("free", "free2", "ext4", "foreign", "cluster", "damaged"):
            cluster.image(name, 2 * MIB)
        cluster.image("small", 1)
        (cluster.images / "sym").symlink_to(cluster.images / "free")
        (cluster.images / "hard").hardlink_to(cluster.images / "free")
        os.mkfifo(cluster.base / "fifo")
        put(cluster.images / "ext4", 1080, b"\x53\xef")
        foreign = replace(some_superblock(), feature_map=0, set_name="other:home")
        put(cluster.images / "foreign", sb.SUPER_OFFSET_BYTES, sb.encode(foreign))
        guarded = replace(foreign, feature_map=sb.GUARD_BIT, set_name="east:data")
        put(cluster.images / "cluster", sb.SUPER_OFFSET_BYTES, sb.encode(guarded))
        broken = bytearray(sb.encode(foreign))
        broken[100] ^= 1
        put(cluster.images / "damaged", sb.SUPER_OFFSET_BYTES, bytes(broken))
        yield cluster


def put(image: Path, offset_bytes: int, data: bytes) -> None:
    with image.open("r+b") as file:
        file.seek(offset_bytes)
        file.write(data)


CREATE = "--create new -l1 -n2 {free} "
REFUSED = [
    # The device is too small.
    (CREATE + "{small}", 1, ("{small}", "too few", "bytes are needed")),
    ("taken --add {small}", 1, ("{small} is too small", "K are missing")),
    (CREATE + "{free2} --size 1G", 1, ("too small", "K are missing")),
    # The device holds other data, or is not a member of the named array.
    (CREATE + "{i0}", 1, ("{i0} is a member of array taken", "run mdcadm taken --fail")),
    (CREATE + "{i0} --force", 1, ("{i0} is a member of array taken",)),
    ("taken --add {i0}", 1, ("{i0} is already a member (in sync",)),
    (CREATE + "{foreign}", 1, ("{foreign} appears to be part of a raid array (other:home)",)),
    (CREATE + "{cluster}", 1, ("(east:data, of a cluster)", "add --run")),
    (CREATE + "{damaged}", 1, ("{damaged} appears to be part of a raid array", "add --run")),
    ("taken --add {foreign}", 1, ("{foreign} appears to be part of a raid array",)),
    (CREATE + "{ext4}", 1, ("{ext4} appears to contain an ext2fs file system", "add --run")),
    ("taken --re-add {foreign}", 1, ("{foreign}", "not a member of array taken")),
    ("taken --fail {free}", 1, ("{free} is not a member of array taken",)),
    # The array name is taken, or does not exist.
    ("--create taken -l1 -n2 {free} {free2}", 1, ("cannot create taken", "name is taken")),
    ("--create /dev/md/taken -l1 -n2 {free} {free2}", 1, ("name is taken",)),
    ("--stop nothing", 1, ("no array nothing", "its arrays are: taken")),
    ("nothing --fail {i0}", 1, ("no array nothing",)),
    # --assemble gets a wrong name, or devices that are not members of the array.
    ("-A wrong {i0} {i1}", 1, ("no array wrong", "member of array taken", "--assemble taken")),
    ("-A taken {i0} {free}", 1, ("{free} is not a member of array taken: it has no superblock",)),
    ("-A taken {i0} {cluster}", 1, ("it is a member of array east:data (", "of a cluster")),
    ("-A taken {damaged} {i0}", 1, ("{damaged} is not a member", "damaged md metadata")),
    # One device is given twice.
    (CREATE + "{free}", 2, ("{free} is given twice",)),
    (CREATE + "{sym}", 1, ("{sym} is the same device as {free}: it is named twice",)),
    (CREATE + "{hard}", 1, ("{hard} is the same device as {free}: it is named twice",)),
    (CREATE + "{images}/../images/free", 1, ("the same device as {free}",)),
    # The path does not exist, or is neither a device nor a regular file.
    (CREATE + "{images}/none", 1, ("{images}/none", "No such file or directory")),
    (CREATE + "{images}", 1, ("neither a block device nor a regular file",)),
    (CREATE + "{fifo}", 1, ("neither a block device nor a regular file",)),
    # Only the last of several changes is invalid.
    ("taken --fail {i0} --remove {i0} --add {images}/none", 1, ("{images}/none", "No such file")),
    ("taken --fail {i0} {i1}", 1, ("cannot set {i1} faulty", "last copy in sync")),
    # The member is still in use, or the node does not exist.
    ("taken --remove {i0}", 1, ("hot remove failed", "run mdcadm taken --fail")),
    ("--transfer nobody", 1, ("nobody",)),
]


@pytest.mark.parametrize(("line", "code", "words"), REFUSED, ids=[row[0] for row in REFUSED])
def test_a_refused_command_says_why_once_and_changes_nothing(
    shared_cluster: Cluster, line: str, code: int, words: tuple[str, ...]
) -> None:
    places = {path.name: str(path) for path in shared_cluster.images.iterdir()}
    places |= {"images": str(shared_cluster.images), "fifo": str(shared_cluster.base / "fifo")}
    before = take_snapshot(shared_cluster)
    via = others_than(shared_cluster, shared_cluster.writer())[0]
    said = mdcadm(via, *line.format(**places).split())
    assert said.code == code, said
    for word in words:
        assert word.format(**places) in said.message
    assert take_snapshot(shared_cluster) == before


# --- invalid clusterips files --------------------------------------------------------------------

CLUSTERIPS = [
    ("127.0.0.1:1 a\n127.0.0.1:1 b\n", ("clusterips:2:1:", "127.0.0.1:1", "line 1")),
    ("127.0.0.1:1 a\n127.0.0.1:2 a\n", ("clusterips:2:", "name", "line 1")),
    ("127.0.0.1:1,127.0.0.1:1 a\n", ("clusterips:1:13:", "127.0.0.1:1")),
    ("999.0.0.1 a\n[::1 b\n127.0.0.1:99999 c\n", ("clusterips:1:", "clusterips:2:", "ips:3:")),
    ("127.0.0.1:1 a spectator\n", ("clusterips", "spectator")),
    ("", ("clusterips", "no node")),
]


@pytest.mark.parametrize(("text", "words"), CLUSTERIPS)
def test_all_clusterips_errors_are_reported_and_nothing_is_created(
    tmp_path: Path, text: str, words: tuple[str, ...]
) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        daemon = cluster["a"]
        cluster.clusterips.write_text(text)
        done = fork_server.run(daemon.command())
        assert done.returncode == 1, done.stderr
        for word in words:
            assert word in done.stderr
        assert "Traceback" not in done.stderr
        assert not daemon.state_dir.exists()


# --- disks that vanish ---------------------------------------------------------------------------


@pytest.fixture
def mirror_cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes with the array `r` on i0 and i1. The array never starts degraded by itself."""
    with Cluster(tmp_path, settings="[policy]\ndegraded_wait_ms = 600000\n") as cluster:
        cluster.start_all()
        writer = cluster.writer()
        assert create(writer, "r", *(cluster.image(f"i{leg}", MIB) for leg in range(2))).code == 0
        yield cluster


def qemu_io(daemon: Daemon, *commands: str) -> str:
    """Run qemu-io commands on the array `r`, assert that they succeed, and return the output."""
    words = [word for command in commands for word in ("-c", command)]
    place = f"nbd+unix:///?socket={daemon.base}/run/nbd/r.sock"
    done = subprocess.run(
        ["qemu-io", "-f", "raw", *words, place],
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert done.returncode == 0, done
    return done.stdout


def truncate_to_half(image: Path) -> None:
    os.truncate(image, MIB << 19)


@pytest.mark.parametrize("vanish", [truncate_to_half, Path.unlink], ids=["cut", "removed"])
def test_a_member_that_vanishes_is_failed_and_its_content_never_made_up(
    mirror_cluster: Cluster, vanish: Callable[[Path], None]
) -> None:
    writer, lost = mirror_cluster.writer(), mirror_cluster.images / "i1"
    user = others_than(mirror_cluster, writer)[0]
    qemu_io(user, "write -P 1 2M 64k")
    vanish(lost)
    before_bytes = lost.stat().st_size if lost.exists() else None
    qemu_io(user, "write -P 2 2M 64k", "read -P 2 2M 64k")
    for daemon in mirror_cluster.live_daemons:
        mirror_cluster.until(lambda d=daemon: "faulty" in states(d, "r"), "it is failed")
        assert sorted(states(daemon, "r")) == ["faulty", "in_sync"]
        assert "Pattern verification failed" not in qemu_io(daemon, "read -P 2 2M 64k")
    assert (lost.stat().st_size if lost.exists() else None) == before_bytes
    last = mdcadm(writer, "r", "--fail", str(mirror_cluster.images / "i0"))
    assert last.code == 1
    assert "last" in last.message


def test_a_missing_member_is_named_and_a_degraded_start_needs_run(
    mirror_cluster: Cluster,
) -> None:
    members = detail(mirror_cluster.writer(), "r").members
    number = next(member.number for member in members if member.path.endswith("/i1"))
    lost = f"{mirror_cluster.images / 'i1'} (member {number}, not found here)"
    for daemon in mirror_cluster.live_daemons:
        daemon.signal(signal.SIGTERM)
    for daemon in mirror_cluster.daemons.values():
        assert daemon.wait_exit() == 0
    away = (mirror_cluster.images / "i1").rename(mirror_cluster.base / "away")
    mirror_cluster.start_all()
    writer = mirror_cluster.writer()
    said = mdcadm(writer, "--assemble", "r")
    assert said.code == 1
    assert lost in said.message and lost in mdcadm(writer, "--why").out
    assert f"missing (was {mirror_cluster.images / 'i1'})" in mdcadm(writer, "--detail", "r").out
    assert "--run" in said.message
    assert states(writer, "r") == ["in_sync", "in_sync"]
    assert not detail(writer, "r").running
    assert mdcadm(writer, "--assemble", "r", "--run").code == 0
    assert sorted(states(writer, "r")) == ["faulty", "in_sync"]
    back = away.rename(mirror_cluster.images / "i1")
    assert mdcadm(writer, "r", "--re-add", str(back)).code == 0
    wait_for_sync(writer, "r")
    assert states(writer, "r") == ["in_sync", "in_sync"]


# --- a full state directory ----------------------------------------------------------------------


def test_a_full_state_directory_is_reported_and_harms_no_other_node(tmp_path: Path) -> None:
    """The full node cannot persist a vote and refuses commands, while the others keep a writer."""
    with Cluster(tmp_path) as cluster:
        cluster.start_all()
        full = cluster.writer()
        others = others_than(cluster, full)
        room_bytes = (full.state_dir / "journal").stat().st_size + 10
        resource.prlimit(full.pid, resource.RLIMIT_FSIZE, (room_bytes, resource.RLIM_INFINITY))
        for target in others:  # Each transfer starts a term that `full` cannot persist.
            assert mdcadm(target, "--transfer", target.name).code == 0
            target.until_event("writer_changed", node=target.name)
            assert cluster.writer() in others
        line = full.until_event("state_directory_failed")
        assert "File too large" in line["why"]
        said = mdcadm(full, "--transfer", others[0].name)
        assert said.code == 1
        assert "journal cannot be written: File too large" in said.message
        assert "nothing was changed" in said.message
        assert "cannot be written" in mdcadm(full, "--why").out
        assert cluster.writer() in others
        assert sum(line["event"] == "state_directory_failed" for line in full.log_lines) == 1


# --- array names ---------------------------------------------------------------------------------


def test_a_word_like_md5_is_the_array_of_that_number_or_of_that_name(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        cluster.start_all()
        daemon = cluster["a"]
        images = [cluster.image(f"m{leg}", 13) for leg in range(4)]
        assert create(daemon, "/dev/md/md5", *images[:2]).code == 0
        assert mdcadm(daemon, "--detail", "md5").out.startswith("/dev/md/md5:\n")
        assert "no array 5" in mdcadm(daemon, "--detail", "/dev/md5").message
        assert mdcadm(daemon, "md5", "--fail", str(images[1])).code == 0
        assert create(daemon, "/dev/md5", *images[2:]).code == 0
        assert mdcadm(daemon, "--detail", "md5").out.startswith("/dev/md5:\n")


# --- copied node identities ----------------------------------------------------------------------


def copy_of(cluster: Cluster, original: Daemon) -> Daemon:
    """Add a daemon `z` that has its own port and a copy of the state directory of `original`."""
    copy = cluster._daemon("z", free_ports(1)[0])
    # The original daemon is still running, so its temporary files can vanish during the copy.
    passing = shutil.ignore_patterns(".*.new", ".journal-trial")
    shutil.copytree(original.state_dir, copy.state_dir, ignore=passing)
    cluster.daemons["z"] = copy
    cluster.write_clusterips()
    return copy


def test_the_process_lock_detects_a_copied_state_directory(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        cluster.start_all()
        original = cluster["a"]
        node = original.status().node_uuid
        copy = copy_of(cluster, original)
        copy.start()
        assert copy.wait_exit() == 2
        (line,) = copy.log_lines
        assert f"another daemon runs as node {node}" in line["text"]
        assert cluster.writer() is original


def test_a_copied_state_directory_elsewhere_does_not_start(tmp_path: Path) -> None:
    """A cloned machine, simulated by another lock directory, must not vote for the original."""
    with Cluster(tmp_path) as cluster:
        cluster.start_all()
        writer = cluster.writer()
        original = others_than(cluster, writer)[0]
        copy = copy_of(cluster, original)
        copy.config.write_text(copy.config.read_text().replace("/lock'", "/lock2'"))
        copy.start()
        assert copy.wait_exit() == 3
        words = (
            f"is a copy of the state directory of node {original.name}, but this node is "
            f"{copy.name}"
        )
        assert words in copy.log_text
        assert original.alive and cluster.writer().status().quorum.voters == 3


# --- clocks that jump ----------------------------------------------------------------------------

JUMPING_CLOCK_SCRIPT = """
import os, random, sys, time
jump, real = {jump!r}, time.clock_gettime
def jumping(clock):
    ahead = {ahead_s} if clock == time.CLOCK_BOOTTIME and os.path.exists(jump) else 0
    return real(clock) + ahead
time.clock_gettime = jumping
time.clock_gettime_ns = lambda clock: int(jumping(clock) * 1e9)
time.time = lambda: random.uniform(0, 4e9)
from mdcluster.daemon import main
sys.exit(main.main())
"""
"""A script that runs a daemon with a random wall clock, and a CLOCK_BOOTTIME that can jump."""


class JumpingClockDaemon(Daemon):
    """A daemon whose boot clock is an hour ahead while `jump` exists, as after a system suspend."""

    @property
    def jump(self) -> Path:
        return self.base / "jump"

    def command(self, *options: str) -> list[str]:
        plain = super().command(*options)
        code = JUMPING_CLOCK_SCRIPT.format(jump=str(self.jump), ahead_s=HOUR_MS // 1000)
        return [sys.executable, "-c", code, *plain[len(DAEMON) :]]


class JumpingClockCluster(Cluster):
    def _daemon(self, name: str, port: int) -> JumpingClockDaemon:
        plain = super()._daemon(name, port)
        return JumpingClockDaemon(plain.name, plain.base, plain.clusterips, plain.port)


def test_the_cluster_works_on_after_its_clocks_jump(tmp_path: Path) -> None:
    """All wall clocks return random times throughout. Then the writer's boot clock jumps ahead."""
    with JumpingClockCluster(tmp_path) as cluster:
        cluster.start_all()
        writer = cluster.writer()
        images = [cluster.image(f"i{leg}", MIB) for leg in range(2)]
        assert create(writer, "r", *images).code == 0
        assert isinstance(writer, JumpingClockDaemon)
        writer.jump.touch()
        writer.until_line(
            lambda line: line["event"] == "stalled" and line["late_ms"] > HOUR_MS // 2, "the jump"
        )
        after = cluster.writer()
        assert mdcadm(after, "r", "--fail", str(images[1])).code == 0
        for daemon in cluster.live_daemons:
            assert sorted(states(daemon, "r")) == ["faulty", "in_sync"]


# --- no quorum -----------------------------------------------------------------------------------


def test_commands_to_a_node_without_quorum_are_refused(mirror_cluster: Cluster) -> None:
    survivor = mirror_cluster.writer()
    free = [mirror_cluster.image(f"f{leg}", MIB) for leg in range(2)]
    for daemon in others_than(mirror_cluster, survivor):
        daemon.kill()
    mirror_cluster.until(lambda: not survivor.status().writer, "it is not writer any more")
    before = take_snapshot(mirror_cluster)
    commands = (
        ("r", "--fail", str(mirror_cluster.images / "i0")),
        ("--create", "new", "-l1", "-n2", *map(str, free)),
        ("--stop", "r"),
    )
    with ThreadPoolExecutor(len(commands)) as pool:  # Each command first waits for an election.
        for said in pool.map(lambda words: mdcadm(survivor, *words), commands):
            assert said.code == 1
            assert "no quorum: 1 of 3 voters reachable" in said.message
            assert "nothing was changed" in said.message
    assert take_snapshot(mirror_cluster) == before
    assert "no quorum" in mdcadm(survivor, "--why").out


# --- killed clients and repeated requests --------------------------------------------------------


def capture_request(daemon: Daemon, *words: str) -> bytes:
    """Return the request that mdcadm sends for this command, without letting the daemon see it."""
    relay = RequestCatcher(daemon.base / "relay.sock")
    client = subprocess.Popen(mdcadm_command(daemon, *words, socket_path=relay.path))
    return relay.catch(client)


def send_and_disconnect(daemon: Daemon, data: bytes) -> None:
    """Send `data` and disconnect, like a client that dies right after sending."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        sock.connect(str(daemon.socket))
        sock.sendall(data)


def test_a_client_killed_in_the_middle_leaves_all_or_nothing(shared_cluster: Cluster) -> None:
    """A truncated request is ignored. A complete request runs once, however often it is sent."""
    daemon = next(one for one in shared_cluster.live_daemons if one is not shared_cluster.writer())
    images = [shared_cluster.image(f"k{leg}", MIB) for leg in range(2)]
    words = ("--create", "killed", "-l1", "-n2", *map(str, images))
    before = take_snapshot(shared_cluster)
    line = capture_request(daemon, *words)
    send_and_disconnect(daemon, line[: len(line) // 2])
    assert "killed" not in names(daemon)
    assert take_snapshot(shared_cluster) == before

    send_and_disconnect(daemon, line)
    assert send_again(daemon, line)[0] == "done"  # This waits for the first request to finish.
    once = detail(daemon, "killed")
    for other in shared_cluster.live_daemons:
        state, _ = send_again(other, line)
        assert state == "done", other.name
        assert detail(other, "killed").uuid == once.uuid
        assert names(other).count("killed") == 1
    assert set(once.running) == set(shared_cluster.daemons)
    shared_cluster.until_in_sync("killed")
    said = mdcadm(daemon, *words)  # A new command has a new proposal ID, so it is not a repeat.
    assert said.code == 1
    assert "name is taken" in said.message


def test_a_repeated_proposal_is_executed_once_across_a_takeover(mirror_cluster: Cluster) -> None:
    """The proposal ID is part of the commit, so other nodes and later writers recognise it too."""
    writer = mirror_cluster.writer()
    asked, _ = others_than(mirror_cluster, writer)
    image = mirror_cluster.image("spare", MIB)
    args = MemberArgs(str(uuid.uuid4()), "r", str(image))
    asked.request(Verb.ADD, args)

    def members(daemon):
        return [(member.uuid, member.state) for member in detail(daemon, "r").members]

    once = members(asked)
    assert len(once) == 3
    writer.kill()
    mirror_cluster.writer(other_than=writer.name)
    for daemon in mirror_cluster.live_daemons:
        daemon.request(Verb.ADD, args)
        assert members(daemon) == once
    asked.kill()
    asked.start()
    mirror_cluster.writer()
    asked.request(Verb.ADD, args)
    assert members(asked) == once
    # The repeats succeeded, although a second execution is refused.
    with pytest.raises(RefusedError, match="already a member"):
        asked.request(Verb.ADD, MemberArgs(str(uuid.uuid4()), "r", str(image)))
