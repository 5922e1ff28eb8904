"""Manual pages and shell completions: the committed files are up to date, and they work."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from mdcluster import hostfiles
from mdcluster.config import settings
from mdcluster.config.clusterips import parse_cluster_file
from mdcluster.tools import pages
from mdcluster.tools.cli import grammar
from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.options import OptionKind
from mdcluster.tools.cli.table import OPTIONS
from tests.unit.limits import LIMIT_S

ROOT = Path(__file__).parents[3]
FILES = pages.generated_files()


@pytest.mark.parametrize("name", FILES)
def test_generated_files_are_up_to_date(name: str) -> None:
    path = ROOT / name
    assert path.exists() and path.read_text() == FILES[name], f"{name} is stale: make generated"


@pytest.mark.skipif(shutil.which("mdadm") is None, reason="mdadm is not installed here")
def test_every_option_of_the_installed_mdadm_is_in_the_table() -> None:
    done = subprocess.run(
        ["mdadm", "--help-options"], capture_output=True, text=True, timeout=LIMIT_S, check=True
    )
    found = set(re.findall(r"--([a-z-]+)", done.stdout))
    assert len(found) > 10
    for mode in ("create", "assemble", "build", "manage", "misc", "monitor", "grow", "incremental"):
        more = subprocess.run(
            ["mdadm", f"--{mode}", "--help"],
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=True,
        )
        found |= set(re.findall(r"^ +--([a-z-]+)", more.stdout, re.MULTILINE))
    headings = re.findall(r"^\.(?:B|SS) (.*)", FILES["docs/man/mdcadm.8"].replace("\\-", "-"), re.M)
    refused = FILES["docs/reference/MDADM.md"].split("These options are refused")[1]
    assert not found - set(re.findall(r"--([a-z-]+)", " ".join([*headings, refused])))


def test_the_examples_of_the_manual_page_are_commands() -> None:
    for _, *commands in pages.EXAMPLES:
        for command in commands:
            program, *words = shlex.split(command)
            assert program == "mdcadm"
            assert isinstance(grammar.parse(words), Command)


PAGES = sorted((ROOT / "docs/man").glob("*.[58]"))


def rendered(page: Path) -> str:
    """Return the page as `man` renders it, at a width that avoids line wrapping."""
    done = subprocess.run(
        ["man", "--warnings", "-l", str(page)],
        env={**os.environ, "MANWIDTH": "300", "LC_ALL": "C"},
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=True,
    )
    assert done.stderr == ""
    return done.stdout


def example(page: Path) -> str:
    return textwrap.dedent(rendered(page).partition("EXAMPLES\n")[2].partition("SEE ALSO")[0])


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_manual_pages_are_clean_and_installed(page: Path) -> None:
    text = rendered(page)
    assert all(f"\n{title}" in text for title in ("NAME", "DESCRIPTION", "EXAMPLES", "SEE ALSO"))
    folder = f"man{page.suffix[1:]}"
    installed = dict(hostfiles.files_to_install(Path("/"))).values()
    assert Path("/usr/local/share/man", folder, page.name) in installed


@pytest.mark.parametrize("program", ["mdclusterd", "mdcinspect"])
@pytest.mark.extended
def test_manual_pages_have_every_option(program: str) -> None:
    module = {"mdclusterd": "daemon.main", "mdcinspect": "tools.mdcinspect"}[program]
    done = subprocess.run(
        [sys.executable, "-m", f"mdcluster.{module}", "--help"],
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=True,
    )
    text = rendered(ROOT / f"docs/man/{program}.8")
    options = set(re.findall(r"--[a-z-]+", done.stdout))
    assert len(options) > 1
    assert not [option for option in options if option not in text]
    if program == "mdcinspect":
        views = re.findall(r"^  ([a-z-]+)  ", done.stdout.partition("\nviews:")[2], re.MULTILINE)
        assert len(views) > 4
        assert not [view for view in views if not re.search(rf"\n {{7}}{view}\s", text)]


def test_the_page_of_the_settings_has_every_key_with_its_default() -> None:
    page = ROOT / "docs/man/mdcluster.toml.5"
    text = rendered(page)
    for section, keys in settings._VALIDATORS.items():
        part = text.partition(f"\n[{section}]\n")[2].partition("\n[")[0]
        found = dict(re.findall(r"^       (\w+) (?:= (.*)|\(unset\))$", part, re.MULTILINE))
        assert set(found) == set(keys), section
        document = "".join(f"{key} = {value}\n" for key, value in found.items() if value)
        if section == "fence.agent":  # This section is refused without a command.
            document += 'command = "/usr/sbin/fence_x"\n'
            minimal = settings.parse_settings(f'[{section}]\ncommand = "/usr/sbin/fence_x"')
            assert settings.parse_settings(f"[{section}]\n{document}") == minimal
            continue
        assert settings.parse_settings(f"[{section}]\n{document}") == settings.Settings()
    assert settings.parse_settings(example(page)).cluster_name == "lab"


def test_the_clusterips_example_parses() -> None:
    text = example(ROOT / "docs/man/clusterips.5").replace("key=...", "")  # These are placeholders.
    nodes = parse_cluster_file(text).nodes
    assert [node.name for node in nodes] == ["alpha", "beta", "gamma", "delta"]


def complete(line: str, answer: str = "return 1") -> list[str]:
    """Return bash's completions for `line`. `answer` is the shell code that fakes `mdcadm`."""
    words = re.findall(r"=|[^ =]+", line) + ([""] if line.endswith(" ") else [])
    script = f"""
mdcadm() {{ {answer}; }}
source {shlex.quote(str(ROOT / "tools/completion/mdcadm.bash"))}
COMP_WORDS=({shlex.join(words)}); COMP_CWORD={len(words) - 1}
_mdcadm; printf '%s\\n' "${{COMPREPLY[@]}}"
"""
    done = subprocess.run(
        ["env", "LC_ALL=C.UTF-8", "bash", "--norc", "-c", script],
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=True,
    )
    assert done.stderr == ""
    return done.stdout.strip().splitlines()


def test_bash_completes_options_and_their_values() -> None:
    assert complete("mdcadm --repl") == ["--replace"]
    assert complete("mdcadm -C x --bitmap=") == ["internal", "clustered", "none"]
    assert complete("mdcadm -C x --level ") == ["raid1", "raid10"]
    assert complete("mdcadm --action=c") == ["check"]
    assert "--write-journal" not in complete("mdcadm --w")
    modes = {f"--{o.name}" for o in OPTIONS.values() if o.kind is OptionKind.MODE}
    assert "--create" in modes & set(complete("mdcadm --"))


def test_bash_completes_arrays_and_devices_side_by_side(tmp_path: Path) -> None:
    (tmp_path / "disk").touch()
    arrays = """printf '      "name": "%s",\n' on off"""
    assert complete("mdcadm --detail /dev/md/o", arrays) == ["/dev/md/on", "/dev/md/off"]
    assert complete(f"mdcadm x --fail {tmp_path}/d", arrays) == [f"{tmp_path}/disk"]
    assert "check" not in complete("mdcadm --assemble x --auto ", arrays)


def test_bash_completes_guests_whatever_their_names() -> None:
    names = 'büro "$(old)" \\', "bare"
    failover = {"layers": [{"name": "below", "kind": "lvm"}]}
    failover["guests"] = [{"name": name, "state": "off"} for name in names]
    status = {"nodes": [{"name": "beta", "uuid": ""}], "failovers": [failover]}
    answer = f'[ "$1" = --cluster ] && printf %s {shlex.quote(json.dumps(status, indent=2))}'
    assert complete("mdcadm --failover-stop b", answer) == [*names]
    assert complete("mdcadm --failover-move bare be", answer) == ["beta"]


def test_other_shells_have_every_option_that_bash_has() -> None:
    offered = {word.removeprefix("--") for word in complete("mdcadm --")}
    for name, pattern in (("_mdcadm", r"^  '--([a-z-]+)"), ("mdcadm.fish", r"mdcadm -l ([a-z-]+)")):
        text = (ROOT / "tools/completion" / name).read_text()
        assert set(re.findall(pattern, text, re.MULTILINE)) == offered
        shell = "zsh" if name.startswith("_") else "fish"
        if shutil.which(shell):
            subprocess.run([shell, "-n", "/dev/stdin"], input=text, text=True, check=True)
