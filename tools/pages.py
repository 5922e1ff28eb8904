"""Generators of MDADM.md, the shell completions and mdcadm(8), run by `make generated`."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from mdcluster.tools.cli.options import Mode, Option, OptionSupport
from mdcluster.tools.cli.table import OPTION_GROUPS, OPTIONS

_MDADM_MD_INTRO: Final = """\
# mdadm options in mdcadm

Made from `tools/cli/table.py` by `make generated`; do not edit. All long options of mdadm 4.0 to
4.6, with their letters and the modes that they are valid in. The table applies to cluster arrays;
commands on other arrays and devices are passed to the real mdadm
unchanged (see [CONTROL.md](CONTROL.md)).

| support | meaning |
|---|---|
| same | as in mdadm |
| cluster-wide | acts or reports for all nodes; otherwise as in mdadm, except as noted |
| differs | works, with the difference noted |
| ignored | accepted, and has no effect |
| refused | not supported for cluster arrays; mdcadm prints the reason |

mdadm silently drops an action that no device follows (`--detail x --stop`) and one of two options
that contradict each other. mdcadm refuses these, unless the dropped action only reports or waits.
"""
_OWN_OPTIONS_HEADING: Final = """
## Options that mdadm does not have

| option | meaning |
|---|---|
"""


def generated_files() -> dict[str, str]:
    return {
        "docs/reference/MDADM.md": mdadm_table(),
        "docs/man/mdcadm.8": _man_page(),
        "tools/completion/mdcadm.bash": _bash_completion(),
        "tools/completion/_mdcadm": _zsh_completion(),
        "tools/completion/mdcadm.fish": _fish_completion(),
    }


def main(root: str = ".") -> int:
    for name, text in generated_files().items():
        path = Path(root, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return 0


def mdadm_table() -> str:
    parts = [_MDADM_MD_INTRO]
    for title, group in OPTION_GROUPS.items():
        theirs = [option for option in group if option.support is not OptionSupport.MDCADM_ONLY]
        if theirs:
            parts.append(
                f"\n## {title}\n\n| option | modes | support | description |\n|---|---|---|---|\n"
            )
            parts += [_option_row(option) for option in theirs]
    parts.append(_OWN_OPTIONS_HEADING)
    own = [option for option in OPTIONS.values() if option.support is OptionSupport.MDCADM_ONLY]
    parts += [f"| {_names_cell(option)} | {option.help_text} |\n" for option in own]
    return "".join(parts)


def _option_row(option: Option) -> str:
    text = option.help_text
    if option.note:
        text = option.note if option.support is OptionSupport.REFUSED else f"{text}; {option.note}"
    text = ". ".join([text, *_refusal_sentences(option)])
    return (
        f"| {_names_cell(option)} | {_modes_cell(option)} | {option.support} | "
        f"{_escape_cell(text)} |\n"
    )


def _refusal_sentences(option: Option) -> Iterator[str]:
    for why in dict.fromkeys(option.refused_in.values()):
        modes = ", ".join(mode for mode, reason in option.refused_in.items() if reason == why)
        yield f"Refused in {modes} mode: {why}"


def _names_cell(option: Option) -> str:
    names = [f"`--{name}`" for name in (option.name, *option.synonyms)]
    if option.letter:
        names.append(f"`-{option.letter}`")
    return " ".join(names)


def _modes_cell(option: Option) -> str:
    if option.required_mode:
        return f"sets {option.required_mode}"
    return "any" if set(option.modes) == set(Mode) else ", ".join(option.modes)


def _escape_cell(text: str) -> str:
    return text.replace("|", "\\|").replace("<", "&lt;")


def _supported_options() -> list[Option]:
    return [o for o in OPTIONS.values() if any(not o.refusal(mode) for mode in o.modes)]


def _options_with_metavar(*words: str) -> str:
    return "|".join(f"--{o.name}" for o in _supported_options() if o.metavar in words)


_VALUE_COMPLETIONS: Final = {
    "LEVEL": "raid1 raid10",
    "LAYOUT": "n2",
    "WORD": "check repair idle",
    "MODE": "turns parallel",
    "VERSION": "1.2",
    "POLICY": "bitmap",
    "KIND": "internal clustered none",
}


def _bash_completion() -> str:
    options = " ".join(f"--{o.name}" for o in _supported_options())
    cases = "".join(
        f'    {_options_with_metavar(value)}) words="{words}" ;;\n'
        for value, words in _VALUE_COMPLETIONS.items()
        if _options_with_metavar(value)
    )
    paths = _options_with_metavar("FILE", "PATH", "PROGRAM")
    return f"""\
# bash completion of mdcadm; made from tools/cli/table.py by `make generated`.
_mdcadm() {{
  local cur="${{COMP_WORDS[COMP_CWORD]}}" prev="${{COMP_WORDS[COMP_CWORD-1]}}" words=""
  if [ "$prev" = "=" ]; then prev="${{COMP_WORDS[COMP_CWORD-2]}}"; fi
  if [ "$cur" = "=" ]; then cur=""; fi
  case "$prev" in
{cases}    {paths}) COMPREPLY=($(compgen -f -- "$cur")); return ;;
    {_options_with_metavar("NODE")}) words="$(_mdcadm_names nodes)" ;;
    *)
      case "$cur" in
        -*) words="{options}" ;;
        *) COMPREPLY=($(compgen -W "$(_mdcadm_names arrays)" -- "$cur") $(compgen -f -- "$cur"))
           return ;;
      esac ;;
  esac
  COMPREPLY=($(compgen -W "$words" -- "$cur"))
}}
# Names of the cluster's arrays or nodes; nothing where no daemon answers.
_mdcadm_names() {{
  case "$1" in
    arrays) mdcadm --detail --scan --json 2>/dev/null |
      sed -n 's|^      "name": "\\(.*\\)",$|/dev/md/\\1|p' ;;
    nodes) mdcadm --cluster --json 2>/dev/null | sed -n 's/^      "name": "\\(.*\\)",$/\\1/p' ;;
  esac
}}
complete -o filenames -F _mdcadm mdcadm
"""


def _zsh_completion() -> str:
    lines = [f"  '--{o.name}{_zsh_value(o)}' \\\n" for o in _supported_options()]
    return (
        "#compdef mdcadm\n"
        "# zsh completion of mdcadm; made from tools/cli/table.py by `make generated`.\n"
        "_arguments \\\n" + "".join(lines) + "  '*:array or device:_files'\n"
    )


def _zsh_value(option: Option) -> str:
    text = f"[{_shell_safe(option.help_text)}]"
    if not option.metavar:
        return text
    words = _VALUE_COMPLETIONS.get(option.metavar)
    values = f"({words})" if words else "_files"
    if option.metavar in ("N", "NAME", "UUID", "NODE", "SIZE", "OFFSET", "SECONDS", "ADDRESS"):
        values = ""
    return f"={text}:{option.metavar.lower().strip('[]')}:{values}"


def _fish_completion() -> str:
    lines = ["# fish completion of mdcadm; made from tools/cli/table.py by `make generated`.\n"]
    for option in _supported_options():
        line = f"complete -c mdcadm -l {option.name} -d '{_shell_safe(option.help_text)}'"
        if option.needs_value:
            words = _VALUE_COMPLETIONS.get(option.metavar)
            line += f" -x -a '{words}'" if words else " -r"
        lines.append(line + "\n")
    return "".join(lines)


def _shell_safe(text: str) -> str:
    return "".join(" -" if char == ":" else char for char in text if char not in "'[]\\")


EXAMPLES: Final = (
    ("Create a mirror and wait for its initial resync",
     "mdcadm --create /dev/md/data --level=1 --raid-devices=2 /dev/sdb /dev/sdc",
     "mdcadm --wait /dev/md/data"),
    ("Replace a failing disk",
     "mdcadm /dev/md/data --fail /dev/sdb --remove /dev/sdb --add /dev/sdd"),
    ("Replace a working disk without losing redundancy",
     "mdcadm /dev/md/data --add /dev/sdd --replace /dev/sdb --with /dev/sdd"),
    ("Start all arrays, stop all arrays", "mdcadm --assemble --scan", "mdcadm --stop --scan"),
    ("Show the cluster's status and anything that is blocked", "mdcadm --cluster", "mdcadm --why"),
    ("In scripts",
     "mdcadm --detail --json /dev/md/data", "mdcadm --detail --test /dev/md/data"),
)  # fmt: skip
"""The man page's examples, each a title followed by commands. Tests parse the commands."""
_EXIT_STATUS: Final = {
    "0": "done",
    "1": "the command failed or was refused; with --wait: there was nothing to wait for",
    "2": "usage error; with --wait: the array could not be queried",
    "--detail --test": "0 all members in sync, 1 degraded, 2 not usable, 4 error",
    "--cluster --test": "0 healthy, 1 degraded, 2 not usable, 4 error",
    "130": "interrupted; the daemon may still complete the request",
}
_ENVIRONMENT: Final = {
    "MDCLUSTER_SOCKET": "control socket of the daemon; /run/mdcluster/control.sock if unset",
    "MDCADM_MDADM": "program that handles commands on local arrays; mdadm if unset",
    "NO_COLOR": "disable colours",
}


def _man_page() -> str:
    synopsis = (
        "[mode] array [options] devices...",
        "--detail|--stop|--wait array...",
        "--examine device...",
        "--cluster|--why|--doctor|--mdstat",
    )
    parts = [
        '.TH MDCADM 8 "" "mdcluster" "System Administration"\n',
        ".SH NAME\nmdcadm \\- manage the arrays that the nodes of a cluster share\n",
        ".SH SYNOPSIS\n",
        *(f".B mdcadm\n{_escape_roff(line)}\n.br\n" for line in synopsis),
        ".SH DESCRIPTION\n"
        "mdcadm is mdadm for arrays on disks that several hosts share: the same grammar, messages\n"
        "and exit codes, carried out by the local\n.BR mdclusterd (8)\n"
        "and effective on every node when it returns.\n"
        "Commands on other arrays and devices are passed to\n"
        ".BR mdadm (8)\nunchanged.\n"
        ".PP\nAn array is /dev/md/NAME on every node; one named by a number from 0 to 511 is\n"
        "/dev/md0 as well, unless the host has an array of its own there.\n",
        ".SH OPTIONS\n",
    ]
    for title, group in OPTION_GROUPS.items():
        parts.append(f".SS {title}\n")
        parts += [_man_option(option) for option in group]
    parts += [
        ".SH EXIT STATUS\n",
        *(_man_item(code, text) for code, text in _EXIT_STATUS.items()),
        ".SH ENVIRONMENT\n",
        *(_man_item(name, text) for name, text in _ENVIRONMENT.items()),
        ".SH EXAMPLES\n",
        *(_man_example(*one) for one in EXAMPLES),
        ".SH SEE ALSO\n.BR mdclusterd (8),\n.BR mdcinspect (8),\n.BR mdadm (8)\n",
    ]
    return "".join(parts)


def _man_option(option: Option) -> str:
    names = f"-{option.letter}, " if option.letter else ""
    names += ", ".join(f"--{name}" for name in (option.name, *option.synonyms))
    names += f"={option.metavar}" if option.metavar else ""
    text = option.help_text[0].upper() + option.help_text[1:] + "."
    if option.support is OptionSupport.REFUSED:
        text += f" Not supported for cluster arrays: {option.note}."
    elif option.support is OptionSupport.IGNORED:
        text += f" It is ignored for cluster arrays: {option.note}."
    elif option.note:
        text += f" {option.note[0].upper()}{option.note[1:]}."
    return _man_item(
        names, text + "".join(f" {refusal}." for refusal in _refusal_sentences(option))
    )


def _man_item(name: str, text: str) -> str:
    return f".TP\n.B {_escape_roff(name)}\n{_escape_roff(text)}\n"


def _man_example(title: str, *commands: str) -> str:
    lines = "".join(f"{_escape_roff(command)}\n" for command in commands)
    return f".PP\n{title}:\n.PP\n.nf\n.RS\n{lines}.RE\n.fi\n"


def _escape_roff(text: str) -> str:
    escaped = text.replace("\\", "\\e").replace("-", "\\-")
    return "\\&" + escaped if escaped.startswith((".", "'")) else escaped


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:2]))
