"""The keys that secure links between nodes: `--keygen`, checks during a reload, and warnings."""

import json
from collections.abc import Iterable, Iterator
from pathlib import Path

from mdcluster.config.clusterips import ClusterFile, NodeLine
from mdcluster.config.errors import ConfigError
from mdcluster.config.keystore import keygen
from mdcluster.config.network import is_loopback
from mdcluster.mesh.roster import PeerSpec, Roster


def print_key(state_dir: Path, *, rotate: bool, as_json: bool) -> None:
    key = keygen(state_dir, rotate=rotate).public
    print(json.dumps({"key": key}) if as_json else f"key={key}")


def all_nodes_on_one_machine(file: ClusterFile) -> bool:
    return all(is_loopback(address.host) for node in file.nodes for address in node.addresses)


def key_change_warnings(roster: Roster) -> Iterator[str]:
    outdated = {
        s.link.peer.spec.name: s.keys for s in roster.sessions() if roster.has_outdated_keys(s)
    }
    for name, keys in outdated.items():
        yield (
            f"the link to {name} still uses {'an old key' if keys.own else 'plain text'}; install "
            f"the same clusterips on {name} and run mdcadm --reload there"
        )


def departure_warnings(departing: Iterable[PeerSpec]) -> Iterator[str]:
    for spec in departing:
        if spec.keys:
            yield (
                f"the key of {spec.name} stays valid until it has left the cluster; to cut it off "
                "now, restore its line with key=revoked"
            )


def check_reload(roster: Roster, new: ClusterFile, me: NodeLine, path: Path) -> None:
    """Raise ConfigError if `new` would turn keys off or accidentally cut off a connected node."""
    if roster.key is not None and not new.uses_keys:
        raise ConfigError(
            f"{path}:{me.line}: the keys are missing, and a reload does not switch them off; "
            "restore them, or stop all daemons and start them with this file"
        )
    lines = {node.name: node for node in new.nodes}
    for session in roster.sessions():
        name = session.link.peer.spec.name
        peer = lines.get(name)
        if not session.keys.own or (peer is not None and peer.revoked):
            continue
        for node, key in ((me, session.keys.own), (peer, session.keys.peer)):
            if node is not None and key not in node.keys:
                raise ConfigError(
                    f"{path}:{node.line}: the link to {name} still uses key={key}; to rotate it, "
                    "list the new key after it and reload all nodes first; to cut the node off, "
                    "write key=revoked"
                )
