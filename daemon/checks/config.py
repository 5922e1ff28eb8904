"""Blocking checks of one node's configuration, for `--check`, the log and `mdcadm --doctor`."""

from collections.abc import Iterator
from pathlib import Path

from mdcluster.config.checks import cluster_findings
from mdcluster.config.clusterips import ClusterFile
from mdcluster.config.settings import Settings
from mdcluster.control.access import group_warnings
from mdcluster.control.checkup import Finding, Topic, errors, warnings
from mdcluster.daemon.checks import host
from mdcluster.daemon.checks.open_ports import keyless_links, open_witness
from mdcluster.daemon.checks.sites import site_warnings
from mdcluster.daemon.checks.writable_files import writable_files
from mdcluster.daemon.keys import all_nodes_on_one_machine
from mdcluster.fence.corosync import corosync_dangers, corosync_warnings
from mdcluster.witness.backends import quorum_warnings


def configuration_findings(
    settings: Settings,
    file: ClusterFile,
    settings_file: Path | None,
    clusterips: Path,
    *,
    assume_stacks: bool = True,
) -> Iterator[Finding]:
    """Yield all findings. `assume_stacks` checks OCFS2's and sanlock's timeouts even if unused."""
    yield from cluster_findings(settings, file.nodes)
    yield from _fencing_gaps(settings, file)
    yield from host.findings(settings, settings_file, assume_stacks=assume_stacks)
    yield from warnings(Topic.FENCING, *corosync_warnings(settings, len(file.voters), host.ROOT))
    yield from other_stack_dangers(settings)
    yield from warnings(
        Topic.SETTINGS, *file.warnings, *group_warnings(settings.control.read_group)
    )
    yield from keyless_links(settings, file)
    yield from open_witness(settings)
    yield from writable_files(settings, settings_file, clusterips)
    yield from warnings(Topic.SITES, *site_warnings(settings, file))


def other_stack_dangers(settings: Settings) -> list[Finding]:
    return errors(Topic.FENCING, *corosync_dangers(settings, host.ROOT))


def witness_findings(settings: Settings, file: ClusterFile) -> list[Finding]:
    return warnings(Topic.WITNESS, *quorum_warnings(settings.quorum, len(file.voters)))


def _fencing_gaps(settings: Settings, file: ClusterFile) -> Iterator[Finding]:
    fence = settings.fence
    by_lock = "process" in fence.providers(settings.driver.kind) and all_nodes_on_one_machine(file)
    has_other = bool(fence.reservations or fence.watchdog or by_lock)
    if len(file.voters) < 2:
        return
    if fence.agent is None and not has_other:
        is_asked_for = fence.order == ("reboot",)
        yield from (warnings if is_asked_for else errors)(
            Topic.FENCING,
            "no fencing is configured, so a dead host blocks recovery until you run mdcadm "
            "--fence-ack; set up [fence] reservations, an agent or a watchdog",
        )
    for node in file.voters:
        if fence.agent is not None and node.name not in fence.agent.nodes:
            yield from (warnings if has_other else errors)(
                Topic.FENCING,
                f"the fence agent cannot fence {node.name}; add [fence.agent.nodes.{node.name}] "
                "and run mdcadm --reload",
            )
