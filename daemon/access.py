"""The daemon's refusal to start with links that admit anyone, or with readable secrets.

The refusal must not cause an outage. A host whose daemon stays away is fenced if it runs an array,
and its missing vote can stop the arrays of other hosts. So a node that is in service starts anyway,
and the log, the doctor and `--check` report the fault. It takes no new array until that is cured.
"""

from pathlib import Path

from mdcluster.config.clusterips import ClusterFile
from mdcluster.config.errors import ConfigError
from mdcluster.config.keystore import newest_public_key
from mdcluster.config.settings import Settings
from mdcluster.core.model.cluster import array_states
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.daemon import secret_files
from mdcluster.daemon.checks.open_ports import keyless_links, open_witness
from mdcluster.daemon.checks.writable_files import writable_files
from mdcluster.md.kernel.array import METADATA_TYPE
from mdcluster.md.kernel.linux.sysfs import external_arrays
from mdcluster.runtime.journal.store import read_entries


def refuse_open_access(
    settings: Settings, settings_file: Path, file: ClusterFile, clusterips: Path
) -> None:
    """Raise ConfigError if the daemon must not start. This changes nothing."""
    keyless = [finding.text for finding in keyless_links(settings, file)]
    readable = [*secret_files.exposures(secret_files.node_secrets(settings, settings_file))]
    found = *open_witness(settings), *writable_files(settings, settings_file, clusterips)
    others = [finding.text for finding in found]
    if not (keyless or readable or others) or external_arrays(METADATA_TYPE):
        return
    state_dir = settings.paths.state_dir
    is_in_service = any(state.running for state in array_states(read_entries(state_dir)))
    # A node with a key has lost it from clusterips. That is no state that it has run with.
    if not is_in_service or (keyless and newest_public_key(state_dir)):
        raise ConfigError("\n".join((*keyless, *readable, *others)))


def refuse_opening(before: tuple[Settings, ClusterFile], new: tuple[Settings, ClusterFile]) -> None:
    """Raise ConfigError if a reload would open the links or the witness to anyone.

    The cluster would run on, and no daemon would start after the next stop of all hosts.
    """
    known = {one.topic for one in (*keyless_links(*before), *open_witness(before[0]))}
    found = *keyless_links(*new), *open_witness(new[0])
    if opened := [one.text for one in found if one.topic not in known]:
        raise ConfigError("\n".join(opened))


def new_array_refusal(settings: Settings, file: ClusterFile) -> Refusal | None:
    """Keep new data out of a cluster that is open to anyone. Only an upgrade that has bypassed the
    installation's check leaves a daemon running like that."""
    found = *keyless_links(settings, file), *open_witness(settings)
    return Refusal(Code.CONFLICT, f"no new array is safe here: {found[0].text}") if found else None
