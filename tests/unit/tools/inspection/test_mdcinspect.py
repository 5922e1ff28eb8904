"""`mdcinspect`: its output, its exit codes, and checks that it opens no member for writing."""

from __future__ import annotations

import io
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from pathlib import Path
from uuid import UUID

import msgpack  # type: ignore[import-untyped]
import pytest

from mdcluster.members.nonce_format import NONCE_OFFSET_BYTES, Nonce, encode_nonce
from mdcluster.metadata import layout, rings, scan
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.errors import DamagedError, DeviceLocation
from mdcluster.tools import mdcinspect
from mdcluster.tools.inspection import payload as inspect_payload
from mdcluster.version import VERSION
from tests.plain_images import plain_array
from tests.unit.limits import LIMIT_S
from tests.unit.metadata.images import Images, record, write_images
from tests.unit.tools.committed import CommittedArray, create_committed_array
from tests.unit.variants import extended_except

pytestmark = pytest.mark.extended

VIEWS = tuple(mdcinspect.VIEWS)
WRITE_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_APPEND


@pytest.fixture
def healthy_array(tmp_path: Path) -> CommittedArray:
    return create_committed_array(tmp_path)


@pytest.fixture
def pair(tmp_path: Path) -> Images:
    return write_images(tmp_path)


@pytest.mark.parametrize("view", extended_except(VIEWS, "verify"))
def test_a_sound_array_is_shown_read_only(
    view: str,
    healthy_array: CommittedArray,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    flags_seen: list[int] = []
    real = os.open

    def watching(path: str, flags: int, *rest: int) -> int:
        flags_seen.append(flags)
        return real(path, flags, *rest)

    monkeypatch.setattr(os, "open", watching)
    before = [Path(path).read_bytes() for path in healthy_array.paths]
    assert mdcinspect.main([view, *healthy_array.paths]) == 0
    assert len(flags_seen) >= 2
    assert not any(flags & WRITE_FLAGS for flags in flags_seen)
    assert [Path(path).read_bytes() for path in healthy_array.paths] == before
    shown = capsys.readouterr()
    assert shown.err == ""
    assert shown.out
    assert mdcinspect.main(["--json", view, *healthy_array.paths]) == 0
    document = json.loads(capsys.readouterr().out)
    assert document["problems"] == []
    assert document[view]


STRACE = shutil.which("strace")
READ_ONLY_SYSCALLS = {
    "openat",
    "fstat",
    "lseek",
    "ioctl",
    "fadvise64",
    "preadv",
    "preadv2",
    "close",
}
"""The system calls allowed on a member. The allowed ioctls ask for its sizes."""


SHOW_EACH_VIEW = """
import os, sys
from mdcluster.tools import mdcinspect
for view in mdcinspect.VIEWS:
    os.access("next view", os.F_OK)
    assert mdcinspect.main([view, *sys.argv[1:]]) == 0, view
"""


@pytest.mark.skipif(STRACE is None, reason="strace is not installed here")
def test_no_system_call_could_write_to_a_member(
    healthy_array: CommittedArray, tmp_path: Path
) -> None:
    """strace also sees the calls that Python or a library makes without using `os.open`."""
    before = [
        (Path(path).stat().st_mtime_ns, Path(path).read_bytes()) for path in healthy_array.paths
    ]
    log = tmp_path / "strace.log"
    command = [sys.executable, "-c", SHOW_EACH_VIEW, *healthy_array.paths]
    done = subprocess.run(
        [str(STRACE), "-f", "-y", "-s", "0", "-o", str(log), *command],
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
        env=os.environ | {"PYTHONDONTWRITEBYTECODE": "1"},
    )
    assert done.returncode == 0, done.stderr
    lines = [
        line for line in log.read_text().splitlines() if any(p in line for p in healthy_array.paths)
    ]
    on_members = [line.split(maxsplit=1)[1] for line in lines if "execve(" not in line]
    _, *by_view = log.read_text().split('"next view"')
    assert len(by_view) == len(VIEWS)
    for calls in by_view:
        opens = [line for line in calls.splitlines() if " openat(" in line]
        assert all(any(path in line for line in opens) for path in healthy_array.paths)
    for line in on_members:
        name = line.partition("(")[0]
        assert name in READ_ONLY_SYSCALLS | {"stat", "newfstatat", "readlink"}, line
        if name == "openat":
            flags = set(line.split(", ")[2].split(")")[0].split("|"))
            assert flags <= {"O_RDONLY", "O_NONBLOCK", "O_CLOEXEC", "O_DIRECT"}, line
        if name == "ioctl":
            assert "BLKGETSIZE64" in line or "BLKSSZGET" in line, line
    after = [
        (Path(path).stat().st_mtime_ns, Path(path).read_bytes()) for path in healthy_array.paths
    ]
    assert after == before


def test_superblock_view(pair: Images, capsys: pytest.CaptureFixture[str]) -> None:
    mdcinspect.main(["superblock", pair.paths[1]])
    out = capsys.readouterr().out
    assert "   Device Role : Active device 1\n" in out
    assert "   Cluster Name : lab\n" in out
    assert "node2" in out


def test_a_superblock_with_a_wrong_checksum_is_shown(
    pair: Images, capsys: pytest.CaptureFixture[str]
) -> None:
    pair.patch(1, sb.SUPER_OFFSET_BYTES + 200, b"\x13")
    assert mdcinspect.main(["superblock", pair.paths[1]]) == 1
    out, err = capsys.readouterr()
    assert "   Device Role : Active device 1\n" in out
    assert f"Checksum : {pair.superblocks[1].checksum:x} - expected " in out
    assert err.count("\n") == 1


def test_checkpoint_view(pair: Images, capsys: pytest.CaptureFixture[str]) -> None:
    pair.change(0, lambda one: replace(one, resync_offset_sectors=2048, events=one.events + 4))
    assert mdcinspect.main(["--json", "checkpoint", *pair.paths]) == 1
    out, err = capsys.readouterr()
    first, second = json.loads(out)["checkpoint"][0]["members"]
    assert (first["resync_offset_sectors"], first["up_to_date"]) == (2048, True)
    assert (first["term"], first["seq"]) == (1, 6)
    assert second["up_to_date"] is False
    assert err.count("\n") == 1
    assert err.startswith(f"mdcinspect: {pair.paths[1]} at byte 4096: events ")
    mdcinspect.main(["checkpoint", *pair.paths])
    assert "2048 of 22528 sectors (9.1%)" in capsys.readouterr().out


@pytest.mark.parametrize("level", [4, 5, 6])
def test_a_parity_resync_position_is_relative_to_the_member_size(
    level: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    array = plain_array(tmp_path, level=level, disks=4, resync=11264)
    assert array.superblocks[0].size_sectors == 22528
    assert mdcinspect.main(["checkpoint", *array.paths]) == 0
    assert capsys.readouterr().out.count("11264 of 22528 sectors (50.0%)") == 4


def test_bitmap_view(pair: Images, capsys: pytest.CaptureFixture[str]) -> None:
    area = pair.headers[1].area
    bits = bytearray(area.slot_bytes)
    bits[2] = 1
    pair.write(1, area.slot_offset_bytes(2), bytes(bits))
    assert mdcinspect.main(["--json", "bitmap", *pair.paths]) == 0
    array = json.loads(capsys.readouterr().out)["bitmap"][0]
    union = {"dirty_chunks": 7, "extents": 2, "extents_sectors": [[384, 1152], [2048, 2176]]}
    assert array["union"] == union | {"complete": True}
    slots = {(slot["device"], slot["slot"]): slot for slot in array["slots"]}
    assert slots[pair.paths[0], 1]["dirty_chunks"] == 6
    assert slots[pair.paths[0], 1]["node"] == "node1"
    assert slots[pair.paths[1], 2]["extents_sectors"] == [[2048, 2176]]
    assert slots[pair.paths[0], 0]["dirty_chunks"] == 0


def test_rings_view(pair: Images, capsys: pytest.CaptureFixture[str]) -> None:
    assert mdcinspect.main(["rings", pair.paths[0]]) == 0
    out = capsys.readouterr().out
    assert "ring of voter 1 node1:" in out
    assert "  newest of array, (term, seq) = (1, 12):\n    members:\n" in out
    assert mdcinspect.main(["--json", "rings", pair.paths[0]]) == 0
    commits = json.loads(capsys.readouterr().out)["rings"]
    assert [commit["index"] for commit in commits] == [2, 3, 4, 5] * 2
    assert commits[3]["state"] == {"members": [{"uuid": "01", "role": 0}], "number": 5}


def test_quorum_view(pair: Images, capsys: pytest.CaptureFixture[str]) -> None:
    nonce = Nonce(pair.superblocks[0].set_uuid, pair.superblocks[1].device_uuid, b"n" * 16)
    pair.write(1, NONCE_OFFSET_BYTES, encode_nonce(nonce))
    area = pair.headers[0].area
    late = record(6, voter_index=1)
    pair.write(0, rings.record_offset_bytes(area, 1, "array", 6), rings.encode_record(late))
    assert mdcinspect.main(["quorum-disk", *pair.paths]) == 0
    out = capsys.readouterr().out
    assert "newest commit of array: (term, seq) = (1, 14), written by node1, on 1 of 2 m" in out
    assert "newest commit of cluster" not in out
    assert nonce.value.hex() in out
    assert mdcinspect.main(["--json", "quorum-disk", *pair.paths]) == 0
    (array,) = json.loads(capsys.readouterr().out)["quorum-disk"]
    assert array["cluster_name"] == "lab"
    assert array["newest"]["cluster"] is None
    assert array["newest"]["array"]["devices"] == pair.paths[:1]
    voters = [(v["name"], v["commits"], v["has_ring"]) for v in array["voters"]]
    assert voters == [("node0", 4, True), ("node1", 5, True), ("node2", 0, True)]
    assert array["voters"][0]["newest"]["devices"] == pair.paths
    assert [one["device"] for one in array["nonces"]] == pair.paths[1:]


def test_a_nonce_is_shown_before_there_is_an_array(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    fresh = tmp_path / "fresh.img"
    raw = bytearray(1 << 20)
    nonce = Nonce(UUID(int=5), UUID(int=6), b"n" * 16)
    raw[NONCE_OFFSET_BYTES : NONCE_OFFSET_BYTES + 4096] = encode_nonce(nonce)
    fresh.write_bytes(raw)
    assert mdcinspect.main(["--json", "quorum-disk", str(fresh)]) == 1  # The disk is no member yet.
    out, err = capsys.readouterr()
    (array,) = json.loads(out)["quorum-disk"]
    assert (array["cluster_name"], array["voters"]) == (None, [])
    assert array["nonces"][0]["value"] == nonce.value.hex()
    assert err.count("\n") == 1
    raw[NONCE_OFFSET_BYTES + 70] ^= 1
    fresh.write_bytes(raw)
    assert mdcinspect.main(["quorum-disk", str(fresh)]) == 1
    assert "nonce block has a wrong checksum" in capsys.readouterr().err


def simulate_active_array(monkeypatch: pytest.MonkeyPatch, advance: Callable[[], object]) -> None:
    """Simulate an active array by calling `advance` after each member is read."""
    real = scan.read_member

    def reading(path: str, with_rings: bool = True) -> scan.ScannedDevice:
        found = real(path, with_rings)
        advance()
        return found

    monkeypatch.setattr(scan, "read_member", reading)


@pytest.mark.parametrize("view", ["compare", "verify"])
def test_members_of_an_active_array_are_not_out_of_date(
    view: str,
    healthy_array: CommittedArray,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """During a resync of many disks, no two members may ever be read at the same commit."""
    simulate_active_array(monkeypatch, healthy_array.commit)
    assert mdcinspect.main([view, *healthy_array.paths]) == 0
    out, err = capsys.readouterr()
    assert (err, "behind" in out, " wrong" in out) == ("", False, False)


def test_members_of_an_active_plain_array_are_not_out_of_date(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    plain, events = plain_array(tmp_path), count(100, 4)

    def goes_on() -> None:
        now = next(events)
        for number in range(2):
            plain.rewrite_superblock(number, lambda one: replace(one, events=now))

    simulate_active_array(monkeypatch, goes_on)
    assert mdcinspect.main(["compare", *plain.paths]) == 0
    assert "behind" not in capsys.readouterr().out.replace("one behind", "")


def test_a_failed_member_is_reported_along_with_other_damage(
    healthy_array: CommittedArray,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The message about the failed member names a different commit in each scan."""
    healthy_array.fail(1)
    monkeypatch.setattr(mdcinspect, "SCAN_PAUSE_S", 0.0)
    simulate_active_array(monkeypatch, healthy_array.commit)
    healthy_array.patch(1, layout.AREA_OFFSET_BYTES + 2 * layout.HEADER_BYTES + 300, b"?")
    assert mdcinspect.main(["verify", *healthy_array.paths]) == 1
    err = capsys.readouterr().err
    assert err.count("\n") == 2
    assert "lists it as failed" in err


def test_damage_is_exit_1_and_one_line_each(
    pair: Images, capsys: pytest.CaptureFixture[str]
) -> None:
    area = pair.headers[0].area
    broken = rings.encode_record(record(6, payload=b"\xc1"))
    pair.write(0, rings.record_offset_bytes(area, 0, "array", 6), broken)
    pair.patch(0, rings.record_offset_bytes(area, 1, "array", 5) + 300, b"?")
    assert mdcinspect.main(["rings", pair.paths[0]]) == 1
    lines = capsys.readouterr().err.splitlines()
    assert len(lines) == 2
    assert any("as msgpack" in line for line in lines)
    assert any("wrong checksum" in line for line in lines)


def test_nothing_ends_in_a_traceback(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cases are a name that stdout cannot encode, and Ctrl-C during a scan."""
    array = plain_array(tmp_path, name="Grün")
    command = [sys.executable, "-m", "mdcluster.tools.mdcinspect", "compare", *array.paths]
    coded = os.environ | {"PYTHONIOENCODING": "ascii"}
    done = subprocess.run(command, capture_output=True, env=coded, timeout=LIMIT_S, check=False)
    assert (done.returncode, done.stderr) == (0, b"")
    assert rb"Gr\xfcn" in done.stdout

    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(mdcinspect, "scan", interrupted)
    assert mdcinspect.main(["compare", *array.paths]) == 130
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize("view", ["bitmap", "rings"])
def test_a_plain_array_has_no_area(
    view: str, pair: Images, capsys: pytest.CaptureFixture[str]
) -> None:
    pair.change(0, lambda one: one.with_guard_bit(False))
    pair.patch(0, layout.AREA_OFFSET_BYTES, bytes(8192))
    assert mdcinspect.main([view, pair.paths[0]]) == 0
    assert "a member of a plain md array, without a cluster area" in capsys.readouterr().out


def test_a_device_that_cannot_be_opened_exits_2(
    pair: Images, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    absent = str(tmp_path / "absent\x1b[2J")
    assert mdcinspect.main(["superblock", pair.paths[0], absent]) == 2
    out, err = capsys.readouterr()
    assert "Device Role : Active device 0" in out
    assert "absent\\x1b[2J: cannot open it: No such file or directory" in err
    for wrong in ([], ["superblock"], ["nonsense", "x"]):
        with pytest.raises(SystemExit) as caught:
            mdcinspect.main(wrong)
        assert caught.value.code == 2


def test_the_version_needs_no_view(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as caught:
        mdcinspect.main(["--version"])
    assert (caught.value.code, capsys.readouterr().out) == (0, f"mdcinspect {VERSION}\n")


def test_help_has_an_example(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as caught:
        mdcinspect.main(["--help"])
    assert caught.value.code == 0
    assert "mdcinspect checkpoint /dev/sdb /dev/sdc" in capsys.readouterr().out
    for name in mdcinspect.VIEWS:
        with pytest.raises(SystemExit) as caught:
            mdcinspect.main([name, "--help"])
        assert caught.value.code == 0
        assert f"example:\n  mdcinspect {name} " in capsys.readouterr().out.replace("--json ", "")


def test_a_terminal_gets_a_rich_table(
    pair: Images, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert mdcinspect.main(["checkpoint", pair.paths[0]]) == 0
    assert "UP TO DATE" in " ".join(capsys.readouterr().out.split())


@pytest.mark.parametrize("terminal", [False, True])
@pytest.mark.parametrize("view", ["superblock", "compare"])
def test_any_path_can_be_printed(
    view: str, terminal: bool, pair: Images, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The path is not valid UTF-8, and it contains a terminal colour sequence."""
    path = os.fsdecode(os.fsencode(pair.paths[0]) + b"\xff\x1b[31m\n")
    os.rename(pair.paths[0], path)
    out = io.TextIOWrapper(io.BytesIO(), encoding="utf-8")
    monkeypatch.setattr(out, "isatty", lambda: terminal)
    monkeypatch.setattr(sys, "stdout", out)
    assert mdcinspect.main([view, path, pair.paths[1]]) == 0
    text = out.buffer.getvalue().decode()
    assert r"\udcff\x1b[31m\n" in text
    assert "\x1b[31m" not in text


def test_a_closed_pipe_is_no_traceback(pair: Images) -> None:
    command = [sys.executable, "-m", "mdcluster.tools.mdcinspect", "rings", pair.paths[0]]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.close()
        assert process.stderr is not None
        assert process.stderr.read() == b""
        assert process.wait(timeout=LIMIT_S) == 0


def nested(depth: int) -> object:
    return [nested(depth - 1)] if depth else 1


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"\xc1",
        msgpack.packb(1) + b"\0",
        msgpack.packb(nested(17)),
        b"\x91" * 2000 + b"\x01",
        msgpack.packb([0] * 5000),
        msgpack.packb({1: 2}),
        msgpack.packb(msgpack.Timestamp(1)),
        b"\xdd\xff\xff\xff\xff",
        b"\xa1\xff",
    ],
)
def test_strange_payloads_are_damage_and_nothing_else(payload: bytes) -> None:
    with pytest.raises(DamagedError, match="as msgpack"):
        inspect_payload.decode_payload(payload, DeviceLocation("/dev/x", 7))


def test_payload_outline() -> None:
    value = inspect_payload.decode_payload(
        msgpack.packb({"a": [1, {"b\n": None}], "c": [], "d": True, "e": float("nan"), b"k": -1}),
        DeviceLocation("/dev/x"),
    )
    assert inspect_payload.indented_lines(value) == [
        *("a:", "  - 1", "  -", "    b\\n: -", "c: []", "d: yes", "e: nan", "6b: -1"),
    ]
    assert sb.md_uuid(record(0).array_uuid) == "aaaaaaaa:bbbbcccc:ddddeeee:eeeeeeee"
