"""Every option in every mode, compared with the parser of the installed mdadm.

mdadm prints its version and exits as soon as it reaches `--version`, so no command is carried out.
"""

import pytest

from mdcluster.tools.cli import grammar
from mdcluster.tools.cli.options import OptionKind, OptionSupport
from mdcluster.tools.cli.table import OPTIONS
from mdcluster.tools.cli.values import UsageError
from tests.real_mdadm import needs_mdadm, run

LINES = [
    *("-C x -l10 -n2 -b clustered a b", "-A x", "-As", "x --add a", "-G x -n3", "-Fsf"),
    *("-S x", "-o x", "-w x", "-R x", "-W x", "-D x", "-E a", "-X a", "-Q a", "--wait-clean x"),
    *("--action=check x", "--zero-superblock a", "--examine-badblocks a"),
]
VALUES = {
    "level": "10",
    "layout": "n2",
    "bitmap": "internal",
    "consistency-policy": "bitmap",
    "metadata": "1.2",
    "uuid": "1" * 32,
    "auto": "yes",
    "symlinks": "yes",
    "update": "name",
    "config": "none",
}
REJECTED_AFTER_PARSING = {
    ("-C x -l10 -n2 -b clustered a b", "spare-devices"),  # The line has no devices for spares.
    ("-A x", "no-degraded"),
    ("-As", "update"),  # A rename concerns one array.
    ("-G x -n3", "size"),
    ("-G x -n3", "bitmap"),
    ("-G x -n3", "bitmap-chunk"),
}


def usage_error(words):
    try:
        grammar.parse(words)
    except UsageError as error:
        return str(error)
    return ""


@pytest.mark.extended
@needs_mdadm
@pytest.mark.parametrize("line", LINES)
def test_what_mdadm_accepts_is_accepted_or_listed_as_refused(line):
    mode = grammar.parse(line.split()).mode
    assert run(*line.split(), "--version").returncode == 0
    wrong = []
    for name, option in OPTIONS.items():
        takes_devices = option.kind is OptionKind.MEMBER or (option.kind, mode) == (
            OptionKind.ACTION,
            "misc",
        )
        if option.support is OptionSupport.MDCADM_ONLY or option.refusal(mode) or takes_devices:
            continue
        word = f"--{name}={VALUES.get(name, 16)}" if option.metavar else f"--{name}"
        for words in ([*line.split(), word], [*line.split(), word, word]):
            why = (line, name) not in REJECTED_AFTER_PARSING and usage_error(words)
            if why and run(*words, "--version").returncode == 0:
                wrong.append((words, why))
    assert wrong == []


@pytest.mark.parametrize(
    ("line", "action"),
    [
        ("--stop /dev/md0 --config=f --wait-clean -W", "stop"),
        ("--readonly /dev/md0 --config=f", "readonly"),
        ("--stop --scan /dev/md0", "stop"),
    ],
)
def test_lines_of_resource_agents(line, action):
    assert [step[:2] for step in grammar.parse(line.split()).steps] == [(action, "0")]


def test_a_partly_refused_option_is_not_marked_as_same():
    same = [option for option in OPTIONS.values() if option.support is OptionSupport.SAME]
    assert [option.name for option in same if option.refused_in or "refused" in option.note] == []
