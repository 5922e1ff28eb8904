"""The attributes that `KernelArray` had before it was split into parts."""

from collections.abc import Callable
from functools import wraps
from importlib import import_module
from inspect import isfunction
from typing import Any, Final

from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.device.array_device import ArrayDevice
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.device.takeover_state import TakeoverState
from mdcluster.md.kernel.parts.admission import WriteAdmission
from mdcluster.md.kernel.parts.bitmap import Bitmap
from mdcluster.md.kernel.parts.blocked_writes import BlockedWrites
from mdcluster.md.kernel.parts.freezer import Freezer
from mdcluster.md.kernel.parts.member_failures import MemberFailures
from mdcluster.md.kernel.parts.read_policy import ReadPolicy
from mdcluster.md.kernel.parts.roles import MemberRoles
from mdcluster.md.kernel.parts.shape import ArrayShape
from mdcluster.md.kernel.parts.suspended_ranges import SuspendedRanges

_FORWARDED_NAMES: Final = {
    "md": """
        name device_path holders suspended_sectors write_pending thread_idle mismatched_sectors
        is_old_md until shown_sectors state geometry read_only shut dir
    """,
    "table": """
        member_statuses writes_in_flight waits_for_devices why_not_change held_by_failure
        has_reason_to_wait calm=is_quiet vacant recovering keep_member=add drop_member=remove
        attached counting_beside=in_sync_besides mark_failed outgoing is_last_good strangers
        retry members just_failed was_degraded members_changed
    """,
    "takeover": """
        note_members=save note_copies_all=set_copies_all note_resynced=resynced copies_all grown
    """,
    "admission": """
        unanswered=why_writes_wait activate answer=answer_write_pending
        answer_nobody=answer_while_suspended once_released=run_or_postpone activated answering
    """,
    "blocked_writes": """
        in_the_way=md_waits free=release also_free=add_failed free_last=release_last_copy
        complete
    """,
    "ranges": """
        suspend holds_as_asked=is_as_requested whole_held=all_suspended drained held_sectors
        all_held
    """,
    "freezer": """
        freeze was_unfrozen refreeze thawed_by_md claim_sync start_action syncing
    """,
    "reads": """
        write_pin=apply guard_reads balance balanced pinned
    """,
    "bitmap": """
        tell_what_it_copies=mark_what_md_copies slot
    """,
    "failures": """
        fail report hasten unblock
    """,
    "roles": """
        attach remove add give_role take_in change_role marking keep_spares=protect_spares
    """,
    "shape": """
        set_raid_disks set_size show set_bitmap
    """,
}
"""The attributes that `KernelArray` forwards to each of its parts. A renamed one is `old=new`."""


def released_names(module: str) -> Callable[[str], Any]:
    """Return a module `__getattr__` that finds the names that have moved out of `module`."""
    return lambda name: getattr(import_module(module), name)


def add_flat_names(array: type, **parts: type) -> None:
    for part, words in _FORWARDED_NAMES.items():
        for word in words.split():
            old, _, new = word.partition("=")
            setattr(array, old, _forwarder(parts[part], part, new or old))


def _forwarder(kind: type, part: str, name: str) -> object:
    def get(array: object) -> Any:
        return getattr(getattr(array, part), name)

    method = getattr(kind, name, None)
    if isfunction(method) and method.__name__ != "<lambda>":
        return wraps(method)(lambda array, *args, **named: get(array)(*args, **named))
    return property(get, lambda array, value: setattr(getattr(array, part), name, value))


add_flat_names(
    KernelArray,
    md=ArrayDevice,
    table=MemberTable,
    takeover=TakeoverState,
    admission=WriteAdmission,
    blocked_writes=BlockedWrites,
    ranges=SuspendedRanges,
    freezer=Freezer,
    reads=ReadPolicy,
    bitmap=Bitmap,
    failures=MemberFailures,
    roles=MemberRoles,
    shape=ArrayShape,
)
