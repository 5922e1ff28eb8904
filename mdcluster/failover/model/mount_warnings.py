"""Warnings about mount points that can work, but are probably a mistake.

None of them is a reason to refuse the command, because scripts for release 0.7 may rely on them.
"""

import re
from collections.abc import Iterator
from itertools import product
from typing import Final

from mdcluster.control.forecast import first_few
from mdcluster.core.model.failover import FailoverConfig
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.view import NodeView
from mdcluster.status.views import array_states

NESTING_RISK: Final = "one mount can hide the other, keep it from starting, or stop it"
_HOST_DIRECTORY: Final = re.compile(
    r"/(root|tmp|usr/(local|share|lib\w*)|var/(cache|lock|log|run|spool|tmp))"
    r"|/(boot|efi|(usr/)?(s?bin|lib(32|64)|lib/(modules|python3|systemd|udev|\w+-linux-\w+))"
    r"|etc/(iscsi|lvm|mdadm|mdcluster|multipath|network|ssh|systemd|udev)"
    r"|run/(lock|lvm|systemd|udev)|var/lib/(apt|dpkg|iscsi|rpm|systemd)|var/log/journal)(/.*)?"
)


def are_nested(first: str, second: str) -> bool:
    return first.startswith(f"{second}/") or second.startswith(f"{first}/")


def mount_warnings(config: FailoverConfig, view: NodeView) -> Iterator[str]:
    """Yield a warning for each mount point of `config` that is probably a mistake: a new one that
    has a comma or hides files of the host, or any that is nested with another failover's."""
    old = failover_of(view.cluster, config.services.volumes[0].array)
    known = old.config.services.mount_points if old else ()
    for point in (one for one in config.services.mount_points if one not in known):
        if "," in point:
            yield f"{point} is taken as one directory; for several arrays, repeat --with-array"
        elif _HOST_DIRECTORY.fullmatch(point):
            yield f"the host itself uses {point}, and the mount hides the files that it has there"
    yield from _nesting_warnings(config, view)


def _nesting_warnings(config: FailoverConfig, view: NodeView) -> Iterator[str]:
    """Yield a warning for each mount point of `config` that is nested with another failover's.

    Unchanged mount points count too, because new candidates can bring two failovers onto one host.
    """
    key, voters = config.services.volumes[0].array, [one.name for one in view.cluster.voters]
    names = {state.uuid: state.name for state in array_states(view)}
    for other in (failover for failover in view.cluster.failovers if failover.key != key):
        name = names.get(other.key, other.key)
        shared = [x for x in config.nodes or voters if x in (other.config.nodes or voters)]
        pairs = product(config.services.mount_points, other.config.services.mount_points)
        for ours, theirs in (pair for pair in pairs if are_nested(*pair)):
            cause = f"{ours} and {theirs}, which the failover of {name} mounts, are nested"
            if shared:
                cure = "give them separate --candidates, or move both together with --with-array"
                yield f"{cause}; both may run on {first_few(shared)}, where {NESTING_RISK}; {cure}"
            else:
                yield f"{cause}; that is safe only while the two have no candidate in common"
