"""`--examine` through the real mdadm, for 0.90, 1.0, 1.1, DDF and IMSM metadata."""

import re
import subprocess
from collections.abc import Sequence
from typing import Final

from mdcluster.formatting import printable, shell_value
from mdcluster.members.discovery.signatures import probe
from mdcluster.tools.cli.command import Command, Step
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.mdadm.passthrough import real_mdadm
from mdcluster.tools.output import Output

_RAID_SIGNATURES: Final = {"linux_raid_member", "ddf_raid_member", "isw_raid_member"}


def has_raid_metadata(path: str) -> bool:
    """Return whether the device has a RAID signature. Assume that it does if the probe fails."""
    try:
        return not _RAID_SIGNATURES.isdisjoint(probe(path))
    except OSError:
        return True


def examine_with_mdadm(command: Command, paths: Sequence[str], output: Output) -> int | None:
    """Print mdadm's report on `paths`. Return mdadm's exit code, or None if mdadm cannot run."""
    part = command.with_steps([Step("examine", path) for path in paths])
    part.options = {name: value for name, value in part.options.items() if name != "socket"}
    try:
        program, env = real_mdadm()
        ran = subprocess.run([program, *part.to_argv()], env=env, capture_output=True, check=False)
    except OSError, UsageError:
        return None
    export = command.has("export") and not command.brief
    for raw in ran.stdout.splitlines():
        line = "\t".join(map(printable, raw.decode(errors="surrogateescape").split("\t")))
        if not export:
            output.print(f"{line}\n")
        elif pair := re.fullmatch(r"(MD_[A-Z_]+)=(.*)", line):
            output.print(f"{pair[1]}={shell_value(pair[2])}\n")
    for line in ran.stderr.decode(errors="replace").splitlines():
        output.error(line.removeprefix("mdadm: "))
    return ran.returncode if ran.returncode >= 0 else 1
