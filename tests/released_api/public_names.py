"""A check that no name becomes public by accident, since a released name is kept for good."""

import sys
from pathlib import Path

from mdcluster import control
from mdcluster.control.verbs import FailoverArgs, FailoverMoveArgs
from tests.released import RELEASES
from tests.released_api import api

LATEST_RELEASE = Path(__file__).parents[1] / "fixtures" / list(RELEASES)[-1]
INTENDED = {
    *(f"mdcluster.control:{name}" for name in control.__all__),
    "mdcluster.config.fencing:FenceSettings.reserve_all_members",
    "mdcluster.config.settings:PolicySettings.feature_level_max",
    "mdcluster.config.settings:Settings.failover",
    "mdcluster.control.checkup:Checkup.advice",
    *(f"mdcluster.control.arrays:{x}.unfinished" for x in ("ArrayDetail", "WaitResult")),
    "mdcluster.control.arrays:WaitResult.was_requested",
    *(f"mdcluster.control.arrays:Unfinished{x}" for x in ("Info", "Info.text", "State")),
    *(f"mdcluster.control.arrays:UnfinishedInfo.{x}" for x in control.UnfinishedInfo._fields),
    *(f"mdcluster.control.arrays:UnfinishedState.{x.name}" for x in control.UnfinishedState),
    *(f"mdcluster.control.verbs:ActionArgs.{x}" for x in ("until_s", "resume")),
    *(f"mdcluster.core.model.waits:WaitCause.{x}" for x in ("UNFINISHED", "ABANDONED")),
    *(f"mdcluster.core.model.array:{x}" for x in ("ArrayState.scrub", "ActiveSync.stuck")),
    *(f"mdcluster.core.model.changes:{x}" for x in ("BeginSync.until_s", "CancelScrub.background")),
    "mdcluster.control.provision:Op.ACCEPT",
    "mdcluster.control.provision:Op.OFFERS",
    "mdcluster.daemon.provision.host:LocalHost.accept",
    "mdcluster.daemon.provision.host:LocalHost.offers",
    "mdcluster.tools.commands.doctor:Diagnosis.advice",
    "mdcluster.tools.setup.steps:SetupPlan.cures",
    "mdcluster.control.status:ClusterStatus.level_held_by",
    "mdcluster.control.status:NodeInfo.state",
    "mdcluster.control.verbs:AdoptArgs.clone",
    *(f"mdcluster.control.verbs:StorageTestArgs{field}" for field in ("", ".node", ".step")),
    "mdcluster.control.verbs:Verb.STORAGE_TEST",
    *(f"mdcluster.control.verbs:MonitorsArgs{field}" for field in ("", ".report", ".collect")),
    "mdcluster.control.verbs:Verb.MONITORS",
    *(f"mdcluster.control.verbs:Verb.FAILOVER{x}" for x in ("", "_MOVE", "_STOP", "_REMOVE")),
    *(f"mdcluster.control.verbs:Verb.FAILOVER_{x}" for x in ("SUSPEND", "RESUME")),
    *(f"mdcluster.control.verbs:Verb.{x}" for x in ("DRAIN", "UNDRAIN")),
    *(
        f"mdcluster.control.verbs:{args.__name__}{field}"
        for args in (FailoverArgs, FailoverMoveArgs)
        for field in ("", *(f".{name}" for name in args._fields))
    ),
    *(f"mdcluster.core.model.waits:WaitCause.{x}" for x in ("FAILOVER", "MOVING", "MAINTENANCE")),
    *(f"mdcluster.core.model.cluster:ClusterState.{x}" for x in ("failovers", "drained")),
    "mdcluster.control.arrays:ArrayDetail.failover",
    "mdcluster.control.arrays:ArraySummary.managed",
    "mdcluster.control.status:ClusterStatus.failovers",
    "mdcluster.control.status:NodeInfo.drained",
    "mdcluster.control.arrays:ArrayDetail.failures",
    "mdcluster.control.arrays:FailureInfo",
    *(f"mdcluster.control.arrays:FailureInfo.{x}" for x in ("number", "cause", "last_s", "recent")),
    "mdcluster.core.model.waits:WaitCause.CLONE",
    "mdcluster.members.discovery.device_scan:DeviceScan.twin",
    "mdcluster.core.config:NodeConfig.feature_level_max",
    "mdcluster.core.effects:Apply.on_members",
    "mdcluster.core.events:SyncReached.blank",
    "mdcluster.md.driver:SyncStep.blank",
    "mdcluster.witness.client:Register.snapshot_is_log",
    "mdcluster.core.view:NodeView.level_held_by",
}
"""The public names that the next release adds."""


def unintended(package="mdcluster"):
    released = [api.read(LATEST_RELEASE / f"{name}.txt.xz") for name in ("api", "attributes")]
    present = _names(api.record(package), api.attributes(package))
    return sorted(present - _names(*released) - INTENDED)


def _names(*files):
    return {line.partition("(")[0] for lines in files for line in lines}


if __name__ == "__main__" and (found := unintended()):
    print(*found, sep="\n", file=sys.stderr)
    sys.exit(
        "These names are new and public. Begin each name, or its module's, with an underscore. "
        "If programs need it, add it to INTENDED in tests/released_api/public_names.py."
    )
