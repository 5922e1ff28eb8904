"""Files that the daemon obeys or runs as root, and that any local user could change."""

import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from mdcluster.config.settings import Settings
from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.core.model.cures import Cure


def writable_files(settings: Settings, *configuration: Path | None) -> Iterator[Finding]:
    """`configuration` has the paths of the settings and of clusterips."""
    agent, failover = settings.fence.agent, settings.failover
    programs = failover.start_program, failover.stop_program, failover.virsh_program
    for name in filter(None, (*configuration, agent.command if agent else None, *programs)):
        with suppress(OSError):  # The code that needs the file reports that.
            path = Path(name).resolve()
            mode = path.stat().st_mode
            if stat.S_ISREG(mode) and mode & stat.S_IWOTH and _is_reachable(path):
                cure = Cure((("chmod", "o-w", str(path)),))
                text = f"any user can change {path}, and so become root; run {cure}, and check it"
                yield from errors(Topic.KEYS, text)


def _is_reachable(path: Path) -> bool:
    return bool(path.parent.stat().st_mode & stat.S_IXOTH)
