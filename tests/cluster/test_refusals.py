"""The cures that `mdcadm --json` prints with a refusal. The first cure of each must work."""

import io
import json
from contextlib import redirect_stderr, redirect_stdout

import pytest

from mdcluster.core.model.cures import DEVICE
from mdcluster.tools import mdcadm
from tests.cluster.support.mirror import Mirror
from tests.walk.copies.rig import Rig
from tests.walk.report import Report

pytestmark = pytest.mark.cluster

THREE_WAY = "--grow r -n3 --add d2; --wait r"
DEGRADED = "r --fail d1"
SPLIT = f"{THREE_WAY}; --split r d2 --name snap"
CREATE_OTHER = "--create other -l1 -n2 --run --data-offset=4M"

# Each row has the set-up commands, the refused command, and the disk to substitute for `DEVICE`.
CURE_THEN_RETRY = [
    ("", "--zero-superblock d1", ""),
    (DEGRADED, "--zero-superblock d1", ""),
    (DEGRADED, "--zero-superblock d0", ""),
    ("", f"{CREATE_OTHER} d1 d2", ""),
    ("--stop r --all-nodes", f"{CREATE_OTHER} d0 d2", "d0"),
    ("", "r --replace d0", "d2"),
    ("", "--activate r", ""),
    (THREE_WAY, "--grow r -n2", "d2"),
    (DEGRADED, "--grow r -n3", ""),
    (DEGRADED, "--action=check r", ""),
    (f"{DEGRADED}; wipe d1; r --remove faulty", "--action=check r", "d2"),
    (DEGRADED, "--release r", ""),
    (DEGRADED, "r --fail d0", "d2"),
    ("", "--split r --name snap", "d2"),
    (DEGRADED, "--split r --name snap --force", ""),
    ("--grow r --bitmap=none", "--split r --name snap --force", ""),
    (SPLIT, "--zero-superblock d2", ""),
    (SPLIT, "--release r", ""),
    (f"{SPLIT}; --assemble snap", "--rejoin snap", ""),
    (f"{DEGRADED}; --pause r", "r --re-add d1", ""),
]
"""Cases in which the refused command succeeds after the cure."""

CURE_INSTEAD = [
    (DEGRADED, "r --add d1", ""),
    (f"{DEGRADED}; wipe d1", "r --re-add d1", ""),
    (f"{DEGRADED}; scribble d1", "r --re-add d1", ""),
    (f"{DEGRADED} --remove d1", "r --fail d1", ""),
    ("", "--assemble --readonly r", ""),
    ("--stop r --all-nodes", "--assemble other d0 d1", ""),
    (f"{DEGRADED}; --stop r --all-nodes", "--assemble r d1", ""),
    ("", "--forget r", ""),
    ("--stop r --all-nodes", "--forget r", "d0"),
]
"""Cases in which the cure replaces the refused command."""
CURES_MAX = 3
DAMAGE = {"wipe": "zeroed", "scribble": "overwritten behind the superblock"}


class Shell:
    def __init__(self, rig):
        self.rig, self.mirror = rig, Mirror(rig, exclusive=False)
        self.paths = {disk.name: str(disk.path) for disk in rig.disks}

    def run(self, words, node=""):
        """Run mdcadm with --json, and return the refused result, or None if there is no refusal."""
        words = [self.paths.get(word, word) for word in words]
        socket = self.rig.nodes[node or "a"].socket
        with redirect_stdout(out := io.StringIO()), redirect_stderr(err := io.StringIO()):
            mdcadm.main([*words, "--json", f"--socket={socket}"])
        assert out.getvalue(), err.getvalue()
        results = json.loads(out.getvalue()).get("results", ())
        return next((one for one in results if one.get("state") == "refused"), None)

    def refusal_after(self, setup, command):
        for words in map(str.split, filter(None, setup.split(";"))):
            if words[0] in DAMAGE:
                self.mirror.overwrite(self.rig.disks[int(words[1][1])], DAMAGE[words[0]])
            else:
                assert not self.run(words)
        refusal = self.run(command.split())
        assert refusal
        return refusal

    def follow_cure(self, refusal, device, depth=0):
        assert refusal.get("cures") and depth < CURES_MAX, refusal
        cure = refusal["cures"][0]
        for _, *arguments in cure["commands"]:
            words = [device if word == DEVICE else word for word in arguments]
            if next_one := self.run(words, cure["node"]):
                self.follow_cure(next_one, device, depth + 1)
                return


@pytest.fixture
def shell(tmp_path):
    with Rig(tmp_path, Report(io.StringIO())) as rig:
        yield Shell(rig)


@pytest.fixture(scope="module")
def shared_rig(tmp_path_factory):
    with Rig(tmp_path_factory.mktemp("shared"), Report(io.StringIO())) as rig:
        yield rig


@pytest.fixture
def shared_shell(shared_rig):
    """A shell on daemons that the cases share. `Mirror` recreates r; this removes the others."""
    shell = Shell(shared_rig)
    yield shell
    for line in ("--stop snap", "--forget snap", "--stop other"):
        shell.run(line.split())
    for disk in shared_rig.disks:
        if disk.superblock and disk.superblock.set_name.endswith("other"):
            assert not shell.run(["--zero-superblock", disk.name])


@pytest.mark.soak
@pytest.mark.parametrize(("setup", "command", "device"), CURE_THEN_RETRY)
def test_the_cure_removes_the_refusal(shared_shell, setup, command, device):
    shell = shared_shell
    refusal, seen = shell.refusal_after(setup, command), []
    while refusal:
        assert refusal["text"] not in seen and len(seen) < CURES_MAX, refusal
        seen.append(refusal["text"])
        shell.follow_cure(refusal, device)
        shell.mirror.settle()
        refusal = shell.run(command.split())


@pytest.mark.parametrize(("setup", "command", "device"), CURE_INSTEAD)
def test_the_cure_succeeds_in_place_of_the_command(shared_shell, setup, command, device):
    shell = shared_shell
    shell.follow_cure(shell.refusal_after(setup, command), device)


def test_a_start_names_the_nodes_that_it_did_not_reach(shell, capsys):
    rig = shell.rig
    assert not shell.run(["--stop", "r"])
    absent = next(node for node in "bc" if node != rig.writer())
    rig.nodes.kill(absent)
    create = [shell.paths.get(word, word) for word in f"{CREATE_OTHER} d2 d3".split()]
    for words in (["--assemble", "r"], create):
        assert mdcadm.main([*words, "--json", f"--socket={rig.nodes['a'].socket}"]) == 0
        out, err = capsys.readouterr()
        assert json.loads(out)["results"][0]["pending"] == [absent]
        assert f"is not running on {absent} yet" in err


def test_add_takes_a_disk_of_a_forgotten_array_and_says_what_is_lost(shell, capsys):
    assert not shell.run(f"{CREATE_OTHER} d2 d3".split())
    assert shell.run(["r", "--add", "d3"])
    assert not shell.run(["--stop", "other"])
    for disk in (disks := shell.rig.disks[2:4]):
        disk.unplug()
    assert not shell.run(["--forget", "other"])
    for disk in disks:
        disk.plug_in(disk.name)
    socket = f"--socket={shell.rig.nodes['a'].socket}"
    assert mdcadm.main(["r", "--add", str(disks[1].path), socket]) == 0
    assert "no longer has the data of the former array other" in capsys.readouterr().err


def test_add_asks_before_it_overwrites_a_plain_array(shell, monkeypatch):
    assert not shell.run(f"{CREATE_OTHER} --assume-clean d2 d3".split())
    assert not shell.run(["--release", "other"])
    words = ["r", "--add", shell.paths["d3"], f"--socket={shell.rig.nodes['a'].socket}"]
    for on_terminal, answer, code in ((False, "y", 1), (True, "n", 1), (True, "y", 0)):
        monkeypatch.setattr("os.isatty", lambda _, is_one=on_terminal: is_one)
        monkeypatch.setattr("sys.stdin", io.StringIO(f"{answer}\n"))
        assert mdcadm.main(words) == code
