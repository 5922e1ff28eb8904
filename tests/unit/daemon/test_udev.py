"""The udev rules: recognising cluster members by their metadata, and naming arrays."""

import fnmatch
import re
import shlex
import subprocess
from pathlib import Path
from uuid import UUID

import pytest

from mdcluster.members.nonce_format import NONCE_BYTES, NONCE_OFFSET_BYTES, Nonce, encode_nonce
from mdcluster.metadata import superblock as sb
from tests.plain_images import plain_array

RULES = Path(__file__).parents[3] / "daemon/udev/63-mdcluster.rules"


def rules_with(text: str) -> list[str]:
    return [line for line in RULES.read_text().splitlines() if text in line]


def program_result(rule: str, **names: str) -> str:
    """Run the rule's PROGRAM with `names` substituted, and return its output as udev's RESULT."""
    program = re.search(r'PROGRAM=="([^"]*)"', rule)
    assert program is not None
    text = program[1].replace("$$", "\0")
    for name, value in names.items():
        text = text.replace(name.replace("percent_", "%").replace("dollar_", "$"), value)
    words = shlex.split(text.replace("\0", "$"))
    return subprocess.run(words, capture_output=True, text=True, check=True).stdout.rstrip("\n")


def is_marked_as_member(path: str) -> bool:
    """Return whether a rule marks the device as a cluster member."""
    results = []
    for rule in rules_with('ENV{MDCLUSTER_MEMBER}="1"'):
        wanted = re.search(r'RESULT=="([^"]*)"', rule)
        assert wanted is not None
        results.append(fnmatch.fnmatchcase(program_result(rule, dollar_devnode=path), wanted[1]))
    assert len(results) == 2
    return any(results)


def test_only_guarded_members_are_hidden_from_mdadm(tmp_path: Path) -> None:
    array = plain_array(tmp_path)
    for guarded in (False, True):
        array.rewrite_superblock(0, lambda one, guarded=guarded: one.with_guard_bit(guarded))  # type: ignore[misc]
        assert is_marked_as_member(array.paths[0]) is guarded
    assert sb.GUARD_BIT == 1 << 31


def test_a_disk_with_a_nonce_is_hidden_from_mdadm(tmp_path: Path) -> None:
    path = plain_array(tmp_path).paths[0]
    assert not is_marked_as_member(path)
    with open(path, "r+b") as member:
        member.seek(NONCE_OFFSET_BYTES)
        member.write(encode_nonce(Nonce(UUID(int=1), UUID(int=2), bytes(NONCE_BYTES))))
    assert is_marked_as_member(path)


def test_arrays_are_called_by_their_name() -> None:
    (rule,) = rules_with("SYMLINK")
    assert program_result(rule, percent_k="md_data") == "data"
    assert program_result(rule, percent_k="md_data_1p2") == "data_1p2"
    assert [program_result(rule, percent_k=name) for name in ("md0", "md_0", "md0p1")] == [
        "0",
        "0",
        "0p1",
    ]


def test_an_array_does_not_take_the_link_of_another(tmp_path):
    (rule,) = rules_with("SYMLINK")
    rule = rule.replace("/dev/", f"{tmp_path}/")
    (tmp_path / "md").mkdir()
    for name in ("md_own", "md_taken", "md127"):
        (tmp_path / name).touch()
    for name, target in (("own", "md_own"), ("stale", "md126"), ("taken", "md127")):
        (tmp_path / "md" / name).symlink_to(f"../{target}")
    assert program_result(rule, percent_k="md_own") == "own"
    assert program_result(rule, percent_k="md_stale") == "stale"
    with pytest.raises(subprocess.CalledProcessError):
        program_result(rule, percent_k="md_taken")


def test_the_rules_sort_between_those_of_mdadm() -> None:
    names = ["64-md-raid-assembly.rules", RULES.name, "63-md-raid-arrays.rules"]
    assert sorted(names) == list(reversed(names))
    jumps = set(re.findall(r'GOTO="(\w+)"', RULES.read_text()))
    assert jumps == set(re.findall(r'LABEL="(\w+)"', RULES.read_text()))
