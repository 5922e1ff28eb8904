"""Every verb's `--help` and its section of mdcadm(8), checked against the parser."""

import re
import shlex

import pytest

from mdcluster.tools import mdcadm, pages
from mdcluster.tools.cli import grammar
from mdcluster.tools.cli.actions import ACTIONS
from mdcluster.tools.cli.options import OptionKind, OptionSupport
from mdcluster.tools.cli.table import OPTIONS
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.cli.verb_help import VERB_HELP, options_of

VERBS = [name for name in ACTIONS if name != "with"]  # `--with` only qualifies `--replace`.
MAN_PAGE = pages.generated_files()["docs/man/mdcadm.8"].replace("\\-", "-")


def help_of(capsys, *words):
    assert mdcadm.main(list(words)) == 0
    return capsys.readouterr().out


@pytest.mark.parametrize("verb", VERBS)
def test_a_verb_has_its_own_help_with_examples_that_parse(verb, capsys):
    text = help_of(capsys, f"--{verb}", "--help")
    head, _, examples = text.partition("\nExample:\n")
    assert head.startswith("Usage: mdcadm ") and f"--{verb}" in head.partition("\n\n")[0]
    assert max(map(len, text.splitlines())) < 80 and len(text.splitlines()) < 50
    assert set(re.findall(r"--([a-z-]+)", text)) <= set(OPTIONS)
    assert examples
    for line in examples.splitlines():
        words = shlex.split(line)[1:]
        command = grammar.parse(words)
        assert verb in (command.mode, *(step.action for step in command.steps))
        assert help_of(capsys, *words, "--help").startswith("Usage: mdcadm ")


@pytest.mark.parametrize("verb", VERBS)
def test_a_verb_lists_only_options_that_it_takes(verb):
    words = shlex.split(VERB_HELP[verb].examples[-1])
    listed = {option.name: option for option in options_of(verb)}
    for name, option in {"dry-run": OPTIONS["dry-run"], **listed}.items():
        if option.metavar or option.kind is OptionKind.MEMBER:
            assert grammar.parse(words).mode in option.modes
            continue
        try:
            grammar.parse([*words, f"--{name}"])
        except UsageError as error:
            assert name not in listed or "only meaningful" not in str(error)
        else:
            assert name in listed


def test_every_option_is_listed_with_a_verb():
    listed = {option.name for verb in VERBS for option in options_of(verb)}
    unlisted = [
        name
        for name, option in OPTIONS.items()
        if option.kind is OptionKind.PLAIN and option.is_usable and name not in listed
    ]
    assert [name for name in unlisted if OPTIONS[name].support is not OptionSupport.IGNORED] == []


@pytest.mark.parametrize("verb", VERBS)
def test_a_verb_has_a_section_in_the_manual_page(verb):
    (section,) = re.findall(rf"\.SS (?:-., )?--{verb}[,=\n].*?(?=\n\.S[SH] )", MAN_PAGE, re.DOTALL)
    assert all(f"\nmdcadm {example}\n" in section for example in VERB_HELP[verb].examples)
    codes = VERB_HELP[verb].exit_codes
    assert (f".B --{verb}\n{codes}\n" in MAN_PAGE.partition(".SH EXIT STATUS")[2]) == bool(codes)


def test_exit_codes_are_not_scattered_over_the_table():
    assert [name for name, option in OPTIONS.items() if re.search(r"\bexit", option.note)] == []


def test_an_unsupported_verb_says_why(capsys):
    for name, option in OPTIONS.items():
        if option.support is OptionSupport.REFUSED and option.kind is not OptionKind.PLAIN:
            assert option.note in " ".join(help_of(capsys, f"--{name}", "--help").split())


@pytest.mark.parametrize(
    ("line", "meant"),
    [("status", "cluster"), ("doctor", "doctor"), ("stop data", "stop"), ("nothing", None)],
)
def test_a_verb_without_dashes_gets_a_suggestion(line, meant, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MDCLUSTER_SOCKET", str(tmp_path / "none.sock"))
    assert mdcadm.main(line.split()) in (1, 2)
    assert re.findall(r"did you mean --(\w+)\?", capsys.readouterr().err) == [meant] * bool(meant)
