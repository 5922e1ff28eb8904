"""Checks that abbreviated options keep their meaning, and that `--help` names every command."""

import pytest

from mdcluster.tools.cli import grammar, usage
from mdcluster.tools.cli.options import OptionKind, OptionSupport
from mdcluster.tools.cli.suggestions import DESTRUCTIVE_OPTIONS, similar_options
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


def refusal_of(*words):
    with pytest.raises(UsageError) as caught:
        grammar.parse(words)
    return str(caught.value)


@pytest.mark.parametrize("word", ["--forecast", "--forcast", "--whatif"])
def test_a_guess_at_the_forecast_leads_to_it(word):
    assert refusal_of(word).endswith("did you mean --what-if?")


@pytest.mark.parametrize("word", ["--domain", "--domain=web", "--vm"])
def test_another_word_for_a_guest_leads_to_that_option(word):
    assert refusal_of("--failover", "a", word).endswith("did you mean --guest?")


def test_no_typo_is_corrected_to_a_destructive_option():
    assert OPTIONS.keys() >= DESTRUCTIVE_OPTIONS
    for name in (*OPTIONS, *SYNONYMS):
        meant = {SYNONYMS.get(one, one) for one in similar_options(f"{name}x")}
        assert not meant & DESTRUCTIVE_OPTIONS, name
    assert refusal_of("--forgte", "data") == "unknown option --forgte; see mdcadm --help"


@pytest.mark.parametrize("option", ["--what-if", "--why", "--history", "--events"])
def test_a_report_takes_its_subject_after_an_equals_sign(option):
    assert grammar.parse([f"{option}=a"]).steps == grammar.parse([option, "a"]).steps


@pytest.mark.parametrize(
    "words", ["--what-if", "-D", "--action=check", "--action check", "--split --name=s"]
)
def test_the_advice_after_a_leading_array_is_accepted(words):
    advice = refusal_of("/dev/md/a", *words.split()).partition("device names: ")[2]
    assert len(grammar.parse(advice.split()).devices) == 1


@pytest.mark.parametrize("words", ["--cluster", "--drain b", "--mount=/srv"])
def test_a_leading_array_gets_no_example_that_would_be_refused(words):
    assert ": --" not in refusal_of("/dev/md/a", *words.split())
