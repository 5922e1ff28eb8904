"""Checks that abbreviated options keep their meaning, and that `--help` names every command."""

import pytest

from mdcluster.tools.cli import grammar, usage
from mdcluster.tools.cli.options import Kind, Standing
from mdcluster.tools.cli.table import OPTIONS, OWN_BY_RELEASE, SYNONYMS


@pytest.mark.parametrize("releases", range(1, len(OWN_BY_RELEASE) + 1))
def test_what_was_unique_in_a_release_still_means_the_same(releases):
    ours = " ".join(OWN_BY_RELEASE[:releases]).split()
    known = [*ours, *SYNONYMS, *(n for n, o in OPTIONS.items() if o.standing is not Standing.OWN)]
    for name in ours:
        for short in (name[:length] for length in range(1, len(name) + 1)):
            if [other for other in known if other.startswith(short)] == [name]:
                assert grammar._find_long(short).name == name, short


def test_fence_is_still_short_for_fence_ack():
    assert grammar.parse(["--fence", "gamma"]).action == "fence-ack"


def test_the_overview_names_every_command_of_our_own():
    kinds = (Kind.ACTION, Kind.LONE, Kind.SCOPED, Kind.NODE)
    own = (n for n, o in OPTIONS.items() if o.standing is Standing.OWN and o.kind in kinds)
    assert [name for name in own if f"--{name}" not in usage.help_text(None)] == []
