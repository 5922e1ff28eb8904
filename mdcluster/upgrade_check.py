"""Refuse an installation after which this host's daemon could not join the other daemons.

A daemon whose stored feature level is below the floor meshes only with its own release. Restarted
alone, it would be cut off, and the other nodes would fence its host. So this release may be
installed only if one of these holds:

* The stored level is at the floor. Every node then runs the previous release or this one.
* This host runs neither a daemon nor an array, so the others have nothing to fence.
* This release is installed already, so the installation does not change who meshes.

The daemon is asked for the level. If it does not answer, the journal's format stands in for it.
The two are equal unless a daemon has written the journal while its cluster was below its floor.

`make install` and the Debian package run this file before they replace anything. It therefore
imports only the standard library, and repeats a few constants of other modules.
"""

import argparse
import json
import os
import re
import socket
import sys
import tomllib
from contextlib import suppress
from pathlib import Path
from typing import Final

PREVIOUS_RELEASE: Final = "0.9"
FLOOR_LEVEL: Final = 9
SETTINGS_FILE: Final = Path("/etc/mdcluster.toml")
STATE_DIR: Final = Path("/var/lib/mdcluster")
RUN_DIR: Final = Path("/run/mdcluster")
ANSWER_TIMEOUT_S: Final = 3.0
OVERRIDE_ENV: Final = "MDCLUSTER_FORCE_UPGRADE"

REFUSAL: Final = """\
mdcluster: cannot upgrade: {running}, and {level}.
  This version joins running daemons only from feature level {floor}. After a restart, this node
  would be cut off, and the other nodes would fence its host. Nothing was changed.
  Either upgrade step by step, while the arrays keep running:
    1. Upgrade each node to mdcluster {previous}, without [policy] feature_level_max.
    2. Wait until all nodes are connected, and this command shows level {floor}:
         mdcadm --cluster
    3. Install this version.
  Or stop all daemons once:
    1. On every host, unmount the arrays. Then run on every host:
         systemctl stop mdclusterd
    2. Install this version on every host, and only then start the daemons.
  docs/guide/UPGRADE.md has the details. {override}=1 skips this check."""


def configured_path(settings_file: Path, name: str, default: Path) -> Path:
    try:
        return Path(tomllib.loads(settings_file.read_text("utf-8-sig"))["paths"][name])
    except (OSError, ValueError, LookupError, TypeError):
        return default


def reported_level(run_dir: Path) -> int | None:
    """Return the feature level in the daemon's status, or None if there is no such answer."""
    try:
        with socket.socket(socket.AF_UNIX) as daemon, daemon.makefile("rb") as replies:
            daemon.settimeout(ANSWER_TIMEOUT_S)
            daemon.connect(str(run_dir / "control.sock"))
            daemon.sendall(b'{"id": 1, "verb": "status", "args": {}}\n')
            return int(json.loads(replies.readline())["data"]["feature_level"])
    except (OSError, ValueError, LookupError, TypeError):  # 0.2 reports no level.
        return None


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


def kernel_arrays(sys_block: Path) -> list[str]:
    found = []
    for file in sorted(sys_block.glob("md*/md/metadata_version")):
        with suppress(OSError):
            if file.read_text().strip() == "external:mdcluster":
                found.append(file.parents[1].name)
    return found


def _series(version: str) -> list[int]:
    return [int(number) for number in re.findall("[0-9]+", version)[:2]]


def refusal(settings: Path, installed: str, sys_block: Path = Path("/sys/block")) -> str | None:
    """Return the message that refuses an installation over the version `installed`, if any."""
    state_dir = configured_path(settings, "state_dir", STATE_DIR)
    journal = state_dir / "journal"
    # Without a journal this is no node. A chroot on a node also sees that node's arrays.
    if _series(installed) > _series(PREVIOUS_RELEASE) or not os.path.lexists(journal):
        return None
    reported = reported_level(configured_path(settings, "run_dir", RUN_DIR))
    level = reported or journal_format(journal)
    if level is not None and level >= FLOOR_LEVEL:
        return None
    if reported or has_daemon(state_dir):
        running = "mdclusterd is running"
    elif arrays := kernel_arrays(sys_block):
        running = f"this host still runs {', '.join(arrays)}"
    else:
        return None
    return REFUSAL.format(
        running=running,
        level=f"the cluster is at feature level {level}" if level else f"{journal} is unreadable",
        floor=FLOOR_LEVEL,
        previous=PREVIOUS_RELEASE,
        override=OVERRIDE_ENV,
    )


def main() -> int:
    parser = argparse.ArgumentParser(description="Check that this host may be upgraded now.")
    parser.add_argument("--config", type=Path, default=SETTINGS_FILE, help="the daemon's settings")
    parser.add_argument("--installed", default="", help="the version that would be replaced")
    args = parser.parse_args()
    if os.environ.get(OVERRIDE_ENV) == "1":
        return 0
    if message := refusal(args.config, args.installed):
        print(message, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
