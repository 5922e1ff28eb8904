"""The writer's state that outlives a term, because the same node may be elected again."""

from mdcluster.core.env import Env
from mdcluster.core.local.gated_writes import GatedWrites
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.writer.auto_re_add import ReAdder
from mdcluster.core.writer.sync.repair_schedule import RepairScheduler
from mdcluster.core.writer.sync.unowned_schedule import InactiveArraySyncs


class WriterMemory:
    def __init__(self, env: Env) -> None:
        self.gated_writes = GatedWrites()
        self.re_adder = ReAdder(env)
        self.repairs = RepairScheduler(env)
        self.unowned_syncs = InactiveArraySyncs(env)
        self.proposal_serial = 0  # counter for the IDs of the writer's own proposals
        self.refusals: dict[str, Refusal] = {}  # by proposal ID, oldest first
        self.last_refreshed_array = ""  # the array whose superblocks were refreshed last
        self.next_compact_roles_ms = 0  # when to retry `CompactRoles`, which nodes may refuse
        self.next_site_check_ms = 0
        # For each start that waits for members: its proposal ID, and when the wait began.
        self.degraded_start_waits: dict[ArrayId, tuple[str, int]] = {}
        # For each array with a member that the writer's site cannot reach: first and last seen, ms.
        self.site_outages: dict[ArrayId, tuple[int, int]] = {}
        # Rounds whose late replies get `Abandon`: ID -> the array of a `READONLY` round, or None.
        self.ended_rounds: dict[int, ArrayId | None] = {}
