"""The check that precedes an installation. It lists every cure that the upgrade needs.

`make install` and the Debian package run it from a temporary copy of the new version, before they
replace a file. It changes nothing. It refuses the dangers of `mdclusterd --check`, a configuration
that the new daemon would reject, and a feature level at which that daemon could not join.

A daemon whose stored feature level is below the floor meshes only with its own release. Restarted
alone, it would be cut off, and the other nodes would fence its host. So this release may be
installed only if one of these holds:

* The stored level is at the floor. Every node then runs the previous release or this one.
* This host runs neither a daemon nor an array, so the others have nothing to fence.
* This release is installed already, so the installation does not change who meshes.

A rolling upgrade also waits until the previous release has moved the guests of each running
failover into the guest area. This release converts them only before they start.

The daemon is asked for the level. If it does not answer, the journal's format stands in for it.
The two are equal unless a daemon has written the journal while its cluster was below its floor.
"""

import argparse
import json
import os
import re
import socket
import sys
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from mdcluster.config.clusterips import CLUSTER_FILE, find_own_line, load_cluster_file
from mdcluster.config.errors import ConfigError, SettingsError
from mdcluster.config.localhost import local_hosts
from mdcluster.config.settings import SETTINGS_FILE, Paths, load_settings, parse_settings
from mdcluster.core.model.cluster import array_states, is_cluster_entry
from mdcluster.core.model.failover import Mode
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL
from mdcluster.daemon.checks.dangers import find_dangers
from mdcluster.md.kernel.array import METADATA_TYPE
from mdcluster.md.kernel.linux.sysfs import SYS, external_arrays
from mdcluster.runtime.journal.store import JOURNAL, StoreError, read_entries
from mdcluster.version import VERSION

PREVIOUS_RELEASE: Final = "0.10"
ANSWER_TIMEOUT_S: Final = 3.0
OVERRIDE_ENV: Final = "MDCLUSTER_FORCE_UPGRADE"

TOO_OLD: Final = """\
{running}, and {level}.
This version joins running daemons only from feature level {floor}. After a restart, this node
would be cut off, and the other nodes would fence its host.
Either upgrade step by step, while the arrays keep running:
  a. Upgrade each node to mdcluster {previous}, without [policy] feature_level_max.
  b. Wait until all nodes are connected, and this command shows level {floor}:
       mdcadm --cluster
  c. Install this version.
Or stop all daemons once:
  a. On every host, unmount the arrays. Then run on every host:
       systemctl stop mdclusterd
  b. Install this version on every host, and only then start the daemons.
{override}=1 skips this one check."""

UNCONVERTED: Final = """\
the guests of the failover of {name} are not in its guest area yet, or are in a migration that this
version cannot continue. After a takeover, they could start from outdated files.
Either let mdcluster {previous} finish that while the guests run. This command names any obstacle:
  mdcadm --doctor
Or shut the guests down, and resume the failover once every node is upgraded:
  mdcadm --failover-stop {name}
Guests with a TPM, UEFI variables or passwords on LUKS need the second way."""


def configured_path(settings_file: Path, name: str) -> Path:
    """Read one of `[paths]`, even from settings that this version rejects."""
    try:
        return Path(tomllib.loads(settings_file.read_text("utf-8-sig"))["paths"][name])
    except OSError, ValueError, LookupError, TypeError:
        return Path(getattr(Paths(), name))


def daemon_status(run_dir: Path) -> dict[str, Any]:
    """Return the status of a daemon of any release, or {} if there is no answer."""
    try:
        with socket.socket(socket.AF_UNIX) as daemon, daemon.makefile("rb") as replies:
            daemon.settimeout(ANSWER_TIMEOUT_S)
            daemon.connect(str(run_dir / "control.sock"))
            daemon.sendall(b'{"id": 1, "verb": "status", "args": {}}\n')
            return dict(json.loads(replies.readline())["data"])
    except OSError, ValueError, LookupError, TypeError:
        return {}


def journal_format(journal: Path) -> int | None:
    """Return the number in the journal's header, or None if it cannot be read."""
    with suppress(OSError), journal.open("rb") as file:
        if header := re.match(rb"mdcjrnl([0-9]+)", file.read(16)):
            return int(header[1])
    return None


def has_daemon(state_dir: Path) -> bool:
    """Whether a daemon has the directory open. Trying its lock could fail a daemon that starts."""
    lock = state_dir.resolve() / "lock"
    with suppress(OSError, ValueError):
        for descriptor in Path(f"/proc/{int(lock.read_text())}/fd").iterdir():
            with suppress(OSError):
                if descriptor.readlink() == lock:
                    return True
    return False


def _series(version: str) -> list[int]:
    return [int(number) for number in re.findall("[0-9]+", version)[:2]]


def level_refusal(state_dir: Path, reported_level: int | None, sys_root: Path = SYS) -> str | None:
    """Return the message that refuses an upgrade from too low a feature level, if any."""
    journal = state_dir / JOURNAL
    level = reported_level or journal_format(journal)
    if level is not None and level >= FLOOR_FEATURE_LEVEL:
        return None
    if reported_level or has_daemon(state_dir):
        running = "mdclusterd is running"
    elif arrays := external_arrays(METADATA_TYPE, sys_root):
        running = f"this host still runs {', '.join(array.name for array in arrays)}"
    else:
        return None
    return TOO_OLD.format(
        running=running,
        level=f"the cluster is at feature level {level}" if level else f"{journal} is unreadable",
        floor=FLOOR_FEATURE_LEVEL,
        previous=PREVIOUS_RELEASE,
        override=OVERRIDE_ENV,
    )


def conversion_refusals(state_dir: Path) -> Iterator[str]:
    """Yield a message for each failover that needs the previous release to run on.

    A cluster below the floor has no rolling upgrade, so its guests have stopped with its daemons.
    """
    with suppress(StoreError):  # The dangers report that.
        entries = read_entries(state_dir)
        names = {state.uuid: state.name for state in array_states(entries)}
        for cluster in (entry.state for entry in entries if is_cluster_entry(entry)):
            for one in () if cluster.is_below_floor else cluster.failovers:
                may_run = one.ownership is not None or one.mode is Mode.AUTOMATIC
                if one.migration or (one.definitions and may_run):
                    name = names.get(one.key, one.key)
                    yield UNCONVERTED.format(name=name, previous=PREVIOUS_RELEASE)


def configuration_cures(settings_file: Path, clusterips: Path, name: str | None) -> Iterator[str]:
    try:
        try:
            settings = load_settings(settings_file)
        except SettingsError as error:  # A withdrawn setting must not hide the other cures.
            yield from map(str, error.errors)
            rejected = {problem.line for problem in error.errors}
            lines = enumerate(settings_file.read_bytes().split(b"\n"), start=1)
            kept = (b"" if number in rejected else line for number, line in lines)
            settings = parse_settings(b"\n".join(kept), str(settings_file))
        file = load_cluster_file(clusterips)
        hosts = [address.host for node in file.nodes for address in node.addresses]
        own_node = find_own_line(file, name, () if name else local_hosts(hosts))
    except (ConfigError, OSError) as error:
        yield f"the other checks need a valid configuration: {error}"
    else:
        yield from (
            x.text for x in find_dangers(settings, settings_file, file, clusterips, own_node)
        )


def needed_cures(settings_file: Path, clusterips: Path, name: str, installed: str) -> Iterator[str]:
    """Yield all that stops an installation over the version `installed`."""
    state_dir = configured_path(settings_file, "state_dir")
    # Without a journal this is no node. A reinstallation changes nothing, and may be a repair.
    if installed == VERSION or not os.path.lexists(state_dir / JOURNAL):
        return
    status = daemon_status(configured_path(settings_file, "run_dir"))
    may_cut_off = _series(installed) <= _series(PREVIOUS_RELEASE)
    if may_cut_off and os.environ.get(OVERRIDE_ENV) != "1":
        yield from filter(None, [level_refusal(state_dir, status.get("feature_level"))])
    if may_cut_off:
        yield from conversion_refusals(state_dir)
    if os.path.lexists(clusterips):  # Without that file, no daemon starts here any more.
        yield from configuration_cures(settings_file, clusterips, name or status.get("node"))


def cures_before_restart() -> Iterator[str]:
    """Yield the cures of a host whose files are replaced already, while the old daemon runs."""
    if running := daemon_status(configured_path(Path(SETTINGS_FILE), "run_dir")).get("version"):
        yield from needed_cures(Path(SETTINGS_FILE), Path(CLUSTER_FILE), "", running)


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description="Check that this host may be upgraded now.")
    add = parser.add_argument
    add("--config", type=Path, default=SETTINGS_FILE, help="the daemon's settings")
    add("--clusterips", type=Path, default=CLUSTER_FILE, help="the daemon's node list")
    add("--name", default="", help="this node's name (default: ask the daemon, or use the address)")
    add("--installed", default="", help="the version that would be replaced")
    add("--json", action="store_true", help="print the cures as a JSON array")
    args = parser.parse_args(argv)
    cures = [*needed_cures(args.config, args.clusterips, args.name, args.installed)]
    if args.json:
        print(json.dumps(cures))
    elif cures:
        rows = (f"  {n}. " + text.replace("\n", "\n     ") for n, text in enumerate(cures, start=1))
        head = f"mdcluster: cannot upgrade to {VERSION} until you have cured the following:"
        tail = "Nothing was changed. Check the other hosts too; see docs/guide/UPGRADE.md."
        print(head, *rows, tail, sep="\n", file=sys.stderr)
    return 1 if cures else 0


if __name__ == "__main__":
    sys.exit(main())
