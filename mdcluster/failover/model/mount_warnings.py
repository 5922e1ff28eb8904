"""Warnings about mount points that can work, but are probably a mistake."""

import re
from collections.abc import Iterator
from typing import Final

from mdcluster.core.model.failover import FailoverConfig
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.view import NodeView

_HOST_DIRECTORY: Final = re.compile(
    r"/(root|tmp|usr/(local|share|lib\w*)|var/(cache|lock|log|run|spool|tmp))"
    r"|/(boot|efi|(usr/)?(s?bin|lib(32|64)|lib/(modules|python3|systemd|udev|\w+-linux-\w+))"
    r"|etc/(iscsi|lvm|mdadm|mdcluster|multipath|network|ssh|systemd|udev)"
    r"|run/(lock|lvm|systemd|udev)|var/lib/(apt|dpkg|iscsi|rpm|systemd)|var/log/journal)(/.*)?"
)


def mount_warnings(config: FailoverConfig, view: NodeView) -> Iterator[str]:
    """Yield a warning for each new mount point of `config` that hides files of the host."""
    old = failover_of(view.cluster, config.services.volumes[0].array)
    known = old.config.services.mount_points if old else ()
    for point in config.services.mount_points:
        if point not in known and _HOST_DIRECTORY.fullmatch(point):
            yield f"the host itself uses {point}, and the mount hides the files that it has there"
