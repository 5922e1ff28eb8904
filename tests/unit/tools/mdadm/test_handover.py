"""Passing commands for local arrays on to mdadm, faked by a script that records its arguments."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from mdcluster.host import mdadmconf
from mdcluster.tools import mdcadm
from mdcluster.tools.mdadm import passthrough
from tests.unit.control.fake import FakeDaemon, canned_handler
from tests.unit.control.samples import ARRAYS
from tests.unit.limits import LIMIT_S
from tests.unit.metadata import images

SCRIPT = """#!/bin/sh
printf '%s\\n' "$@" >{path}
exit 7
"""


def run_and_exit(program: str, words: list[str], env: dict[str, str]) -> None:
    """Stand in for `os.execvpe`, which would replace the tests' own process."""
    sys.exit(subprocess.run(words, executable=program, env=env, check=False).returncode)


class FakeHost:
    """A fake host with the local arrays md127 and md8, and the cluster array md_data."""

    def __init__(self, root: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.root, self._capsys = root, capsys
        self.socket = root / "control.sock"
        self.mdadm_args_file = root / "words"
        program = root / "mdadm"
        program.write_text(SCRIPT.format(path=str(self.mdadm_args_file)))
        program.chmod(0o755)
        (root / "dev/md").mkdir(parents=True)
        for name, version in (("md127", "1.2"), ("md8", "1.2"), ("md_data", "external:mdcluster")):
            md = root / "sys/block" / name / "md"
            md.mkdir(parents=True)
            (md / "metadata_version").write_text(f"{version}\n")
            (root / "dev" / name).touch()
        (root / "sys/block/md_data/md/dev-sdq").mkdir()
        (root / "dev/md/own").symlink_to("../md127")
        (root / "dev/md/data").symlink_to("../md_data")
        made = images.write_images(root)
        os.rename(made.paths[0], root / "member")
        (root / "plain").write_bytes(bytes(1 << 20))

    def run(self, line: str, **env: str) -> tuple[int, str, list[str] | None]:
        """Run `mdcadm`. Return its exit code, its stderr, and mdadm's arguments or None."""
        self.mdadm_args_file.unlink(missing_ok=True)
        words = shlex.split(line.replace("@", str(self.root)))
        with pytest.MonkeyPatch.context() as patch:
            for name, value in (self.env | env).items():
                patch.setenv(name, value)
            patch.setattr(os, "execvpe", run_and_exit)
            patch.setattr(mdadmconf, "FILES", (f"{self.root}/mdadm.conf",))
            patch.setattr(passthrough, "SYS", f"{self.root}/sys")
            patch.setattr(passthrough, "_kernel_name", self._kernel_name)
            patch.setattr(passthrough, "_member_paths", self._member_paths)
            try:
                code = mdcadm.main(words)
            except SystemExit as end:
                code = end.code
        return code, self._capsys.readouterr().err, self.handed_words()

    @property
    def env(self) -> dict[str, str]:
        return {"MDCADM_MDADM": str(self.root / "mdadm"), "MDCLUSTER_SOCKET": str(self.socket)}

    def handed_words(self) -> list[str] | None:
        file = self.mdadm_args_file
        return file.read_text().splitlines() if file.exists() else None

    def _kernel_name(self, path: str) -> str:
        device = Path(f"{self.root}{path}")
        return device.resolve().name if device.exists() else ""

    def _member_paths(self, kernel: str) -> list[str]:
        return [f"{self.root}/member"] if kernel == "md8" else []


@pytest.fixture
def host(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> FakeHost:
    return FakeHost(tmp_path, capsys)


PASSED_TO_MDADM = [
    "--detail /dev/md127",
    "-D own",
    "-DY /dev/md/own --prefer=by-id",
    "/dev/md127 --fail /dev/x --remove /dev/x -a @/plain",
    "--grow /dev/md127 -n4 --backup-file=f",
    "-G /dev/md127 -l5",
    "-S /dev/md127 /dev/md/own",
    "-o /dev/md127",
    "--monitor /dev/md127 -1",
    "--build /dev/md9 -l1 -n2 @/plain missing",
    "-A /dev/md9 @/plain",
    "--zero-superblock @/plain",
    "-I @/plain",
    "-If sdx --path=p",
    "-Ir",
    "--auto-detect",
    "--detail-platform",
    "--udev-rules=f",
]
PASSED_AFTER_ASKING_DAEMON = ["-A /dev/md9", "-A /dev/md5 -u 11111111:22222222:33333333:44444444"]
NOT_PASSED_TO_MDADM = [
    ("--detail /dev/md/data", "no array"),
    ("/dev/md/data --fail x", "no array"),
    ("-C /dev/md9 -l1 -n1 -f @/plain", "no array"),
    ("-S /dev/md9", "no array"),
    ("-As", "No arrays found"),
    ("-A /dev/md6", "no array"),
    ("-A /dev/md9 @/member", "no array"),
    ("-G /dev/md/data -l5", "changing the level"),
    ("--build /dev/md9 -l1 -n1 -f @/member", "; refusing to pass a command that writes to mdadm"),
    ("/dev/md127 --add @/member", "; refusing to pass a command that writes to mdadm"),
    ("-S /dev/md8", "; refusing to pass a command that writes to mdadm"),
    (
        "-F -1 /dev/md127 data",
        "/dev/md127 is local to this host and data belongs to the cluster; use separate",
    ),
    ("--zero-superblock @/member", "Couldn't open"),
    ("-I @/member", "the daemon finds the members of its arrays by itself"),
    ("-If sdq", "the daemon finds the members of its arrays by itself"),
    ("-IRs", "the daemon finds the members of its arrays by itself"),
    ("-D /dev/md127 --json", "no array"),
]
NO_ARRAY_REPLIES = {
    "arrays": ARRAYS._replace(arrays=()),
    **{
        verb: ["there is no array"]
        for verb in ("detail", "manage", "stop", "create", "assemble", "erase")
    },
}


def test_mdadm_replaces_the_process(host: FakeHost) -> None:
    command = [sys.executable, "-m", "mdcluster.tools.mdcadm", "--detail-platform"]
    done = subprocess.run(command, env=os.environ | host.env, timeout=LIMIT_S, check=False)
    assert (done.returncode, host.handed_words()) == (7, ["--detail-platform"])


def test_commands_for_local_arrays_go_to_mdadm_unchanged(host: FakeHost) -> None:
    (host.root / "mdadm.conf").write_text("ARRAY /dev/md9 UUID=1\n")
    with FakeDaemon(host.socket, canned_handler(NO_ARRAY_REPLIES)):
        for line in (*PASSED_TO_MDADM, *PASSED_AFTER_ASKING_DAEMON):
            code, err, words = host.run(line)
            expected = shlex.split(line.replace("@", str(host.root)))
            assert (words, code) == (expected, 7), (line, code, err)


@pytest.mark.parametrize(
    ("line", "handed", "said"),
    [
        ("--zero-superblock -f @/member @/plain", "--zero-superblock --force @/plain", "open"),
        ("-D /dev/md127 /dev/md/data -q", "--detail --quiet /dev/md127", "no array"),
        ("--action=check /dev/md/data own", "--action=check own", "no array"),
        ("-D own -X @/member", "--detail own", ""),
    ],
)
def test_misc_mode_takes_each_device_by_itself(
    host: FakeHost, line: str, handed: str, said: str
) -> None:
    """The exit codes of the devices are combined with a bitwise OR, as in mdadm."""
    refused = {**NO_ARRAY_REPLIES, "action": ["there is no array"]}
    with FakeDaemon(host.socket, canned_handler(refused)) as daemon:
        code, err, words = host.run(line)
    assert (words, code) == (handed.replace("@", str(host.root)).split(), 7)
    assert said in err
    asked = [request.verb for request in daemon.requests if request.verb != "arrays"]
    assert len(asked) == (1 if said else 0)


def test_commands_for_possible_cluster_arrays_do_not_go_to_mdadm(host: FakeHost) -> None:
    with FakeDaemon(host.socket, canned_handler(NO_ARRAY_REPLIES)):
        for line, said in NOT_PASSED_TO_MDADM:
            code, err, words = host.run(line)
            assert words is None, line
            assert code in (1, 2), (line, err)
            assert said in err, (line, err)


def test_an_array_that_the_daemon_knows_by_that_name_is_the_clusters(host: FakeHost) -> None:
    """`/dev/md127` could mean either the local or the cluster array, so that path is refused."""
    known = {
        **NO_ARRAY_REPLIES,
        "arrays": ARRAYS._replace(arrays=(ARRAYS.arrays[0]._replace(name="127"),)),
    }
    with FakeDaemon(host.socket, canned_handler(known)):
        (host.root / "dev/md/127").symlink_to("../md127")
        assert host.run("-S /dev/md/127") == (1, "mdcadm: there is no array\n", None)
        for line in ("-S /dev/md127", "/dev/md127 --fail x", "-A /dev/md127"):
            code, err, words = host.run(line)
            assert (code, words) == (
                1,
                None,
            ) and "; use /dev/md/127 for the cluster array, or mdadm for the local one" in err


def test_create_refuses_the_name_of_a_local_array(host: FakeHost) -> None:
    """A script that ran `mkfs` after the creation would overwrite the local array."""
    with FakeDaemon(host.socket, canned_handler(NO_ARRAY_REPLIES)) as daemon:
        for name in ("/dev/md8", "/dev/md/own"):
            code, err, words = host.run(f"-C {name} -l1 -n1 -f @/plain")
            assert (code, words) == (1, None) and f"{name} is in use by the local" in err
        assert not daemon.requests
        (host.root / "sys/block/md8/md/array_state").write_text("clear\n")
        assert "no array" in host.run("-C /dev/md8 -l1 -n1 -f @/plain")[1]


def test_a_line_of_mdadms_configuration_may_name_an_array_of_the_cluster(host: FakeHost) -> None:
    (host.root / "mdadm.conf").write_text(f"ARRAY /dev/md9 UUID={ARRAYS.arrays[0].uuid}\n")
    with FakeDaemon(host.socket, canned_handler({**NO_ARRAY_REPLIES, "arrays": ARRAYS})):
        code, err, words = host.run("-A /dev/md9")
    assert (code, words) == (1, None) and "there is no array" in err


def test_without_a_daemon_only_clearly_local_commands_go_to_mdadm(host: FakeHost) -> None:
    for line in PASSED_TO_MDADM:
        assert host.run(line)[2] is not None, line
    for line in (*PASSED_AFTER_ASKING_DAEMON, *(line for line, _ in NOT_PASSED_TO_MDADM)):
        code, _, words = host.run(line)
        assert code in (1, 2) and words is None, line
    assert host.run("-D /dev/md8")[2] is not None  # `--detail` writes nothing, so it is safe.


def test_a_missing_mdadm_and_a_loop_back_to_mdcadm_are_reported(host: FakeHost) -> None:
    code, err, _ = host.run("-D /dev/md127", MDCADM_MDADM="/none/mdadm")
    assert (code, err.count("\n")) == (1, 1)
    assert "/none/mdadm cannot be run: No such file" in err
    code, err, words = host.run("-D /dev/md127", MDCADM_HANDED_OVER="1")
    assert (code, words) == (1, None)
    assert "leads back to mdcadm" in err


def test_array_lines_of_a_configuration_file(tmp_path: Path) -> None:
    text = """
# a comment
DEVICE partitions
ARRAY /dev/md0 UUID=3aaa0122:29827cfa:5331ad66:ca767371
arr /dev/md/x
   name='host:a b'  # more
ARRAY <ignore> UUID=1
array UUID=2 metadata=1.2
"""
    assert mdadmconf.parse_arrays(text) == [
        ("/dev/md0", "3aaa0122:29827cfa:5331ad66:ca767371", "", None, ()),
        ("/dev/md/x", "", "host:a b", None, ()),
        ("", "2", "", None, ()),
    ]
    assert mdadmconf.read_arrays("partitions") == []
    big = tmp_path / "big"
    big.write_bytes(b"#" * ((1 << 20) + 1))
    for path, said in ((str(big), "larger than"), (f"{tmp_path}/none", "read"), ("\0", "read")):
        with pytest.raises(mdadmconf.ConfError, match=said):
            mdadmconf.read_arrays(path)


def test_a_missing_device_cannot_belong_to_the_cluster() -> None:
    assert passthrough.why_may_be_clustered("/none") is None
    assert "it may belong to the cluster" in passthrough.why_may_be_clustered("/dev/null")
