"""Generators of MDADM.md, the shell completions and mdcadm(8), run by `make generated`."""

import sys
import textwrap
from pathlib import Path
from typing import Final

from mdcluster.tools.cli.options import Option, OptionSupport
from mdcluster.tools.cli.table import OPTION_GROUPS, OPTIONS
from mdcluster.tools.cli.verb_help import GENERAL_EXIT_CODES, VERB_HELP, description, options_of

_MDADM_MD: Final = """\
# Differences from mdadm

<!-- Made by `make generated` from tools/pages.py and tools/cli/table.py; do not edit. -->

`mdcadm` takes the command line of mdadm 4.0 to 4.6. The differences below apply to cluster arrays.
Most commands on other arrays go to the real mdadm unchanged; `--create` never does. `man mdcadm`
describes the options and exit codes; `mdcadm --VERB --help` describes one verb.

* **Scope.** A change takes effect on every node. `--stop` and `--assemble` take `--local` for one.
* **Levels.** Only raid1, and raid10 with the near layout, can be shared. Metadata is always 1.2.
* **`--scan`** covers the cluster's arrays, which need no mdadm.conf. For the host's own arrays, run
  mdadm. `--examine --scan` lists both.
* **`--assemble`** keeps the array's name, unless you give `--update=name`. A start needs `--run`
  only if a member that was in sync is missing, whatever `--no-degraded` says. If you list members,
  the others with data are marked faulty.
* **`--force`** with `--create` or `--add` never overwrites a member of another array of the
  cluster. Run `--zero-superblock` first.
* **`--grow`** changes the size, the bitmap, or the number of devices of a raid1. Nothing that moves
  data is supported. A shrink needs `--accept-risk=NAME`, or a confirmation on a terminal.
* **`--bitmap`.** Every node has its own bitmap, and `clustered` means the same as `internal`. With
  `none`, the crash of any node causes a full resync.
* **`--action=repair`** keeps the data that most members have, and the first member's only in a tie.
* **`--action=frozen`** is refused. Use `--pause` and `--resume`.
* **`--monitor`** must run on every node. Normally the writer's (the elected leader's) sends
  alerts. Spares never move between arrays.
* **Dropped options.** mdadm silently drops an action that no device follows (`--detail x --stop`),
  and one of two options that contradict each other. `mdcadm` refuses most of these.

These options are refused, except that `--auto-detect`, `--detail-platform`, `--dump` and
`--udev-rules` always go to mdadm:
{refused}.

These have no effect, and are accepted where mdadm accepts them:
{ignored}.

Any command on the cluster or its arrays also takes `--json`, and any change takes `--dry-run`.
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
    def listed(support: OptionSupport) -> str:
        names = sorted(f"`--{o.name}`" for o in OPTIONS.values() if o.support is support)
        return textwrap.fill(", ".join(names), 100, break_on_hyphens=False)

    return _MDADM_MD.format(
        refused=listed(OptionSupport.REFUSED), ignored=listed(OptionSupport.IGNORED)
    )


def _supported_options() -> list[Option]:
    return [option for option in OPTIONS.values() if option.is_usable]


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
           case " ${{COMP_WORDS[*]}} " in
             *" --failover-move "*) _mdcadm_add guests; _mdcadm_add nodes ;;
             *" --failover-stop "*|*" --failover-resume "*) _mdcadm_add guests ;;
           esac
           return ;;
      esac ;;
  esac
  COMPREPLY=($(compgen -W "$words" -- "$cur"))
}}
# A guest may have any name, so it must not pass through compgen, which expands its words.
_mdcadm_add() {{
  local name
  while IFS= read -r name; do
    name=${{name//'\\"'/'"'}}
    printf -v name %b "$name"
    if [[ $name == "$cur"* ]]; then COMPREPLY+=("$name"); fi
  done < <(_mdcadm_names "$1")
}}
# Names of the cluster's arrays, nodes or guests; nothing where no daemon answers.
_mdcadm_names() {{
  case "$1" in
    arrays) mdcadm --detail --scan --json 2>/dev/null |
      sed -n 's|^      "name": "\\(.*\\)",$|/dev/md/\\1|p' ;;
    nodes) mdcadm --cluster --json 2>/dev/null | sed -n 's/^      "name": "\\(.*\\)",$/\\1/p' ;;
    guests) mdcadm --cluster --json 2>/dev/null |
      sed -n '/^      "guests": \\[$/,/^      \\]/s/^          "name": "\\(.*\\)",$/\\1/p' ;;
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
_ENVIRONMENT: Final = {
    "MDCLUSTER_SOCKET": "control socket of the daemon; /run/mdcluster/control.sock if unset",
    "MDCADM_MDADM": "program that handles commands on local arrays; mdadm if unset",
    "NO_COLOR": "disable colours",
}


def _man_page() -> str:
    verbs = [one for one in OPTIONS.values() if one.name in VERB_HELP and one.is_usable]
    synopsis = (
        "[mode] array [options] devices...",
        "--detail|--stop|--wait array...",
        "--examine device...",
        "--cluster|--why|--doctor|--mdstat",
    )
    parts = [
        '.TH MDCADM 8 "" "mdcluster" "System Administration"\n',
        ".nh\n.ad l\n",  # Hyphenation would split the names of options.
        ".SH NAME\nmdcadm \\- manage the arrays that the nodes of a cluster share\n",
        ".SH SYNOPSIS\n",
        *(f".B mdcadm\n{_escape_roff(line)}\n.br\n" for line in synopsis),
        ".SH DESCRIPTION\n"
        "mdcadm is mdadm for arrays on disks that several hosts share: the same grammar, messages\n"
        "and exit codes, carried out by the local\n.BR mdclusterd (8)\n"
        "and effective on every node when it returns, unless it names nodes that are to follow.\n"
        "Most commands on other arrays and devices are passed to\n"
        ".BR mdadm (8)\nunchanged, but never \\-\\-create.\n"
        ".PP\nWith the kernel driver, an array is /dev/md/NAME; one named N, from 0 to 511, is\n"
        "/dev/mdN as well, unless the host has an array of its own there.\n",
        ".PP\nThe options of mdadm 4.0 to 4.6 work as in mdadm, unless their description says\n"
        "otherwise. Those that cluster arrays refuse are left out here; MDADM.md in the manual\n"
        "lists them.\n"
        "mdadm silently drops an action that no device follows, and one of two options that\n"
        "contradict each other. mdcadm refuses most of these.\n",
        ".SH COMMANDS\n",
        *map(_man_verb, verbs),
        ".SH OPTIONS\n",
    ]
    for title, group in OPTION_GROUPS.items():
        accepted = (option for option in group if option.support is not OptionSupport.REFUSED)
        if others := [option for option in accepted if option not in verbs]:
            parts.append(f".SS {title}\n")
            parts += [_man_item(_man_names(one), _man_description(one)) for one in others]
    special = ((verb.name, VERB_HELP[verb.name].exit_codes) for verb in verbs)
    parts += [
        ".SH EXIT STATUS\n",
        *(_man_item(code, text) for code, text in GENERAL_EXIT_CODES.items()),
        ".PP\nAs in mdadm, the codes for several arrays, devices or actions are combined by\n"
        "bitwise OR. A command that is passed to mdadm has mdadm's code.\n"
        "These commands have further or other meanings:\n",
        *(_man_item(f"--{name}", codes) for name, codes in special if codes),
        ".SH ENVIRONMENT\n",
        *(_man_item(name, text) for name, text in _ENVIRONMENT.items()),
        ".SH EXAMPLES\n",
        *(_man_example(*one) for one in EXAMPLES),
        ".SH SEE ALSO\n.BR mdclusterd (8),\n.BR mdcinspect (8),\n.BR mdadm (8)\n",
    ]
    return "".join(parts)


def _man_verb(verb: Option) -> str:
    entry = VERB_HELP[verb.name]
    options = ", ".join(f"--{option.name}" for option in options_of(verb.name))
    return (
        f".SS {_escape_roff(_man_names(verb))}\n.B mdcadm\n{_escape_roff(entry.usage)}\n"
        f".PP\n{_escape_roff(_man_description(verb))}\n"
        + (f".PP\nOptions: {_escape_roff(options)}.\n" if options else "")
        + _man_example("Example", *(f"mdcadm {words}" for words in entry.examples))
    )


def _man_names(option: Option) -> str:
    names = f"-{option.letter}, " if option.letter else ""
    names += ", ".join(f"--{name}" for name in (option.name, *option.synonyms))
    return names + (f"={option.metavar}" if option.metavar else "")


def _man_description(option: Option) -> str:
    differs = option.support is OptionSupport.DIFFERS
    return description(option) + (" Differs from mdadm." if differs else "")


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
