"""The client of the local daemon, with its requests, replies and errors: the API for programs."""

# ruff: noqa: F403, F405
from importlib import import_module
from typing import TYPE_CHECKING

__all__ = [
    "ARGS", "ActionArgs", "ActivateArgs", "AdoptArgs", "Args", "ArrayArgs", "ArrayDetail",
    "ArrayList", "ArrayModeArgs", "ArrayStateName", "ArraySummary", "AssembleArgs", "BindInfo",
    "BitmapInfo",
    "ChangeArgs", "ChangePlan", "CheckInfo", "Checkup", "CheckupArgs", "Client", "ClusterStatus",
    "Code", "ConnectionLostError", "ContinueWithoutArgs", "ControlError", "CreateArgs", "Cure",
    "DaemonSilentError", "Diagnostics", "DiagnosticsArgs", "DryRunData", "EraseArgs", "EventLine",
    "EventsArgs", "ExclusiveArgs", "FailedFenceInfo", "FailedStartInfo",
    "FailoverArgs", "FailoverInfo", "FailoverMoveArgs",
    "FailureInfo", "Finding", "ForecastStatus", "GrowArgs", "GuestArgs", "GuestInfo",
    "GuestOutcomeInfo", "Health",
    "HistoryArgs", "HistoryData",
    "HistoryEntry", "LayerInfo", "LinkInfo", "LossRow", "ManageArgs", "ManageResult", "MappedInfo",
    "MdstatArray", "MdstatData", "MemberArgs", "MemberCounters", "MemberInfo", "MemberIoData",
    "MemberPaths", "MemberStateName", "MemberStep", "MismatchInfo", "MonitorsArgs", "NoArgs",
    "NoDaemonError", "NodeArgs", "NodeCounters", "NodeInfo", "NodePlan", "NodeRole", "Note",
    "OutcomeInfo", "PartitionInfo", "PowerStatus",
    "ProtocolError", "QuorumInfo", "RefusalCount", "RefusedError",
    "RejoinArgs", "ReleaseArgs", "ReloadArgs", "RenameArgs", "ReplaceArgs", "Reply", "ReplyState",
    "ResolveForkArgs", "Scope", "SectorRange", "ServiceFailure", "Setting", "Severity",
    "ShutdownArgs", "SiteInfo", "SnapshotInfo", "SplitArgs", "StartResult", "StopArgs",
    "StorageTestArgs", "SyncActionName", "SyncBudgetArgs", "SyncBudgetInfo", "SyncInfo",
    "SyncKindName", "SyncSpeedArgs", "SyncState", "Topic", "UnfinishedInfo", "UnfinishedState",
    "Verb", "VolumeInfo", "WaitInfo", "WaitResult", "WhatIfArgs", "WhatIfData", "WhyData",
    "WitnessInfo", "socket_path",
]  # fmt: skip

_MODULES = (
    "client errors verbs protocol arrays status dry_run history checkup member_io failover "
    "forecast remembered"
)

if TYPE_CHECKING:
    from mdcluster.control.arrays import *
    from mdcluster.control.checkup import (
        Checkup,
        Diagnostics,
        Finding,
        MemberPaths,
        PowerStatus,
        Setting,
        Severity,
        Topic,
    )
    from mdcluster.control.client import *
    from mdcluster.control.dry_run import *
    from mdcluster.control.errors import *
    from mdcluster.control.failover import (
        BindInfo,
        FailoverInfo,
        GuestInfo,
        LayerInfo,
        MappedInfo,
        PartitionInfo,
        ServiceFailure,
        VolumeInfo,
    )
    from mdcluster.control.forecast import (
        ForecastStatus,
        GuestOutcomeInfo,
        LossRow,
        Note,
        OutcomeInfo,
        WhatIfData,
    )
    from mdcluster.control.history import *
    from mdcluster.control.member_io import *
    from mdcluster.control.protocol import *
    from mdcluster.control.remembered import FailedFenceInfo, FailedStartInfo
    from mdcluster.control.status import *
    from mdcluster.control.verbs import *
    from mdcluster.core.model.cures import Cure
    from mdcluster.core.model.reasons import Code, ReplyState
else:

    def __getattr__(name: str) -> object:
        """Import a type at its first use, so that a command loads only those that it needs."""
        for module in _MODULES.split() if name in __all__ else ():
            if name in (found := vars(import_module(f"{__name__}.{module}"))):
                return found[name]
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
