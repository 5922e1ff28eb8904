"""Former writers whose metadata writes may still land (feature level 6).

The write gate is checked before each write, so a daemon that stalls after the check writes late.
The next superblock write undoes such a write, unless the disk has since been released, erased or
reused. These rules keep late writes away from such disks:

* A writer is listed in the cluster entry before its write gate opens, so all successors know of it.
* It stays listed until it can have no write in flight: it has reported so, has transferred the
  role, has been restarted or fenced, or is no longer a voter.
* Until then, `--release`, an erasure and the first write to a disk that it has claimed all wait.
* A claim of a new disk waits only for a silent former writer. A former writer that answers joins
  the claim round instead, and cannot complete the round while its write to that disk hangs.
* A silent former writer is fenced only when a change waits for it.
"""

from mdcluster.core.cures import NODE, Hint, mdcadm
from mdcluster.core.effects import NEVER
from mdcluster.core.env import Env
from mdcluster.core.ledger import Ledger
from mdcluster.core.membership import Membership
from mdcluster.core.model import (
    AddMember,
    AdoptArray,
    Change,
    CreateArray,
    EraseDevice,
    ForgetWriter,
    Life,
    ReleaseArray,
)


class FormerWriters:
    """Decides when a former writer can have no metadata write in flight.

    `outlives` means that an incarnation is a boot, whose last writes may still be in the fabric.
    """

    def __init__(self, env: Env, ledger: Ledger, membership: Membership, *, outlives: bool) -> None:
        self._env = env
        self._ledger = ledger
        self._membership = membership
        self._outlives = outlives
        self._finished: set[Life] = set()
        self._writing: set[Life] = set()  # former writers that reported a write in flight

    def end_term(self) -> None:
        self._finished, self._writing = set(), set()

    def on_heartbeat(self, life: Life, *, writing: bool) -> None:
        """Record a heartbeat reply, which proves that the sender has closed its write gate."""
        if life in self._ledger.cluster.writers:
            (self._writing if writing else self._finished).add(life)

    def on_confirmed_dead(self, life: Life) -> None:
        self.on_heartbeat(life, writing=False)

    def next_step(self) -> ForgetWriter | None:
        return next((ForgetWriter(life) for life in self._listed if self._has_finished(life)), None)

    @property
    def unfinished(self) -> list[Life]:
        return [life for life in self._listed if not self._has_finished(life)]

    @property
    def answering(self) -> set[Life]:
        lives = self._writing.intersection(self.unfinished)
        return {life for life in lives if not self._membership.is_silent(life)}

    def wait_before(self, change: Change) -> str:
        """Return why the change must wait for a former writer, or ''."""
        if isinstance(change, ReleaseArray | EraseDevice):
            return self.wait_for(self.unfinished)
        if isinstance(change, CreateArray | AdoptArray | AddMember):
            return self.wait_for([life for life in self.unfinished if life not in self.answering])
        return ""

    def wait_for(self, lives: list[Life]) -> str:
        """Fence the silent incarnations in `lives`. Return the reason to wait, or '' if empty."""
        for life in lives:
            if self._membership.died_unlisted(life):
                self._membership.evict(life)
        if not lives:
            return ""
        names = " and ".join(sorted({self._env.name_of(life.node) for life in lives}))
        return Hint(
            f"the former writer {names} may still write to the disks; waiting until it answers or "
            "is fenced (only if its host is powered off: ",
            mdcadm("--fence-ack", NODE, risky=True),
            ")",
        )

    @property
    def _listed(self) -> list[Life]:
        return [life for life in self._ledger.cluster.writers if life != self._env.me]

    def _has_finished(self, life: Life) -> bool:
        if life in self._finished or life in self._membership.fenced:
            return True
        if (succeeded_ms := self._membership.succeeded_ms(life)) != NEVER:
            landed_ms = self._env.timing.landed_ms if self._outlives else 0
            return self._env.now_ms >= succeeded_ms + landed_ms
        return self._ledger.cluster.voter(life.node) is None
