"""The manual's words for kinds of syncs and changes, whose own names are meant for programs."""

from typing import Final

_SYNC_LABELS: Final = {"recover": "recovery", "bitmap": "bitmap resync"}
_CHANGE_LABELS: Final = {
    "CreateArray": "create the array",
    "AdoptArray": "adopt the array",
    "ReleaseArray": "convert the array to plain md",
    "RenameArray": "rename the array",
    "StartArray": "start the array",
    "StopArray": "stop the array",
    "SetExclusive": "make the array exclusive or shared",
    "SetReadonly": "make the array read-only or writable",
    "SetPaused": "pause or resume syncs",
    "FailMember": "fail a member",
    "RemoveMember": "remove a member",
    "AddMember": "add a member",
    "ReAddMember": "re-add a member",
    "ReplaceMember": "replace a member",
    "JoinRunner": "start the array on a node",
    "LeaveRunner": "stop the array on a node",
    "EndLife": "drop a dead node from the array",
    "BeginSync": "start a sync",
    "Checkpoint": "record the progress of a sync",
    "EndSync": "end a sync",
    "StopLooking": "cancel a check or repair",
    "ResumeScrub": "continue a check or repair",
    "SetCheckWindow": "open or close the time window of a check",
    "MarkSyncStuck": "let other syncs pass a stuck one",
    "MarkMembers": "raise the event count",
    "SetRaidDisks": "set the number of raid devices",
    "SetSize": "resize the array",
    "SettleSize": "complete a resize",
    "SetBitmap": "add or remove the bitmap",
    "SettleBitmap": "start to use the new bitmap",
    "SplitMember": "split off a snapshot",
    "SettleSplit": "complete a split",
    "SetSnapshotReader": "start or stop a snapshot on a node",
    "ForgetSnapshot": "drop a snapshot",
    "CancelRepair": "cancel the repair after a crash",
    "RaiseBlockSize": "raise the block size",
    "DeferFence": "fail the members at a lost site",
    "SettleFence": "complete the fencing of a lost site",
    "CloseRanks": "renumber the roles",
    "SetSites": "record the sites of the members",
    "SetProtectedCache": "record whether a write cache is protected",
    "RestoreSuperblocks": "restore superblocks",
    "NoteBadSectors": "record bad sectors",
    "BindVoter": "record the identity of a voter",
    "AddVoter": "add a voter",
    "RemoveVoter": "remove a voter",
    "SetWitness": "change the witness",
    "ForgetArray": "drop the array from the cluster",
    "EraseDevice": "erase a superblock",
    "HandOver": "transfer the writer role",
    "Reconfigure": "change the feature level or the timings",
    "ForgetWriter": "drop a former writer",
    "SetRestart": "announce the restart of a daemon",
    "SetSyncBudget": "set the sync budget",
    "SetFailover": "set up a failover",
    "SetFailoverMode": "resume, suspend, stop or remove a failover",
    "MoveFailover": "move a failover",
    "MoveGuests": "move guests",
    "Evacuate": "move the guests off a node",
    "SetDrained": "drain a node, or end that",
    "AdvanceFailover": "record the progress of a failover",
    "RecordFence": "record the result of a fencing method",
    "RecordHazards": "record what limits the fencing of a node",
    "ClearFailures": "forget the failed starts and fences of a node",
}


def sync_label(kind: str) -> str:
    return _SYNC_LABELS.get(kind, str(kind))


def change_label(tag: str) -> str:
    """Describe the change with this wire tag. An unknown tag is returned as it is."""
    return _CHANGE_LABELS.get(tag, tag)
