"""Checks that abbreviated options keep their meaning, and that `--help` names every command."""

import pytest

from mdcluster.tools.cli import grammar, usage
from mdcluster.tools.cli.options import OptionKind, OptionSupport
from mdcluster.tools.cli.table import OPTIONS, OPTIONS_BY_RELEASE, SYNONYMS
from mdcluster.tools.cli.values import UsageError


@pytest.mark.parametrize("releases", range(1, len(OPTIONS_BY_RELEASE) + 1))
def test_an_abbreviation_that_was_unique_keeps_its_meaning(releases):
    ours = " ".join(OPTIONS_BY_RELEASE[:releases]).split()
    known = [
        *ours,
        *SYNONYMS,
        *(n for n, o in OPTIONS.items() if o.support is not OptionSupport.MDCADM_ONLY),
    ]
    for name in ours:
        for short in (name[:length] for length in range(1, len(name) + 1)):
            if [other for other in known if other.startswith(short)] == [name]:
                assert grammar._find_long_option(short).name == name, short


@pytest.mark.parametrize("word", ["--failover-status", "--failover-list", "--status"])
def test_a_guess_at_a_report_is_never_corrected_to_a_change(word):
    with pytest.raises(UsageError, match=r"did you mean --detail( or --cluster)?\?"):
        grammar.parse([word, "data"])


def test_fence_is_still_short_for_fence_ack():
    assert grammar.parse(["--fence", "gamma"]).action == "fence-ack"


def test_the_overview_names_every_command_of_our_own():
    kinds = (OptionKind.ACTION, OptionKind.DEVICELESS, OptionKind.OPTIONAL_ARRAYS, OptionKind.NODE)
    own = (
        n for n, o in OPTIONS.items() if o.support is OptionSupport.MDCADM_ONLY and o.kind in kinds
    )
    assert [name for name in own if f"--{name}" not in usage.help_text(None)] == []
