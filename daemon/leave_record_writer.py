"""Leave records, by which a daemon that stops without a quorum says that it needs no fencing."""

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import replace

from mdcluster.core.model.array import LeaveRecord
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.runtime.journal.store import Store, StoreError

log = logging.getLogger("mdcluster.daemon")


async def write_leave_records(
    new_records: Sequence[LeaveRecord], store: Store, disks: MemberDisks
) -> None:
    """Store the records on the members, after journaling them for this node's next daemon."""
    start = store.contents.start_record
    records = (*start.leave_records, *new_records)
    kept = {one.array: one for one in records if one.incarnation == new_records[0].incarnation}
    try:
        await asyncio.to_thread(store.append, [replace(start, leave_records=tuple(kept.values()))])
    except StoreError as error:
        log.warning("other nodes will wait for this one, or fence it: %s", error)
        return
    states = {state.uuid: state for state in disks.access.arrays()}
    for record in (one for one in new_records if one.array in states):
        state = states[record.array]
        if not await disks.leave_records.write(state, record):
            why = f"no member of {state.name} is writable"
            log.warning("other nodes will wait for this one, or fence it: %s", why)
            return
