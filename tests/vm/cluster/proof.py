"""Harness for proofs: end-to-end tests of one array under verified I/O from every guest."""

import random
import time
from pathlib import Path

from mdcluster.control.errors import ControlError
from mdcluster.control.verbs import ReleaseArgs, Verb
from tests.blocks import Block, scattered_blocks
from tests.cluster.support.images import fill_with_noise
from tests.vm.cluster.adoption import ignore_array
from tests.vm.cluster.harness import VmCluster
from tests.vm.cluster.load import Load
from tests.vm.lab import Lab, LabError

ARRAY = "data"
LEVELS = (1, 10)
"""With two disks, both RAID levels lay out their data identically."""
BLOCKS = 600
HEALTHY_TIMEOUT_S = 90.0


class Proof:
    """A cluster with the array `data` on d1 and d2. The other disks are unused.
    Tests share it: `ensure_ready` repairs the last test's damage, or resets the lab."""

    def __init__(self, lab: Lab, cluster: VmCluster, rng: random.Random) -> None:
        self.lab = lab
        self.cluster = cluster
        self.rng = rng
        self.names = [guest.name for guest in lab.guests]
        self.blocks: list[Block] = []
        self._arrays_created = 0
        self._untouched = False

    # --- set-up ------------------------------------------------------------------------------

    def ensure_ready(self) -> None:
        """Make all nodes run the array on two members. A new array is still resyncing."""
        try:
            self._wait_until_healthy()
        except AssertionError, LabError, ControlError, OSError:
            self._rebuild()

    def _wait_until_healthy(self) -> None:
        """Wait for the existing cluster to become healthy. Raise AssertionError if it does not."""
        cluster = self.cluster
        assert cluster.daemons, "not started yet"
        down = [n for n in self.names if n not in cluster.daemons or cluster.has_exited(n)]
        assert not down, f"daemons do not run: {down}"
        cluster.until_running(ARRAY, *self.names, limit_s=HEALTHY_TIMEOUT_S)
        if cluster.detail().paused_s:
            cluster.set_pause(Verb.RESUME)
        cluster.until_in_sync(limit_s=HEALTHY_TIMEOUT_S)
        assert len(self.in_sync_members()) == 2, "degraded"

    def _rebuild(self) -> None:
        if self._arrays_created:
            self.lab.reset()
        self.cluster.forget_all()
        self.cluster.start_all()
        self._create_array()

    def recreate_array(self, *, paused: bool = False, level: int = 0, options: str = "") -> None:
        """Recreate the array on d1 and d2, filled with different noise, and start its resync.

        With `paused`, the resync waits for `resume_to_mid_sync`, so a slow test cannot miss it.
        `level` 0 picks one of `LEVELS` at random. `options` is appended to `--create`.
        """
        cluster = self.cluster
        any_will_do = not (paused or level or options)
        if self._untouched and any_will_do and cluster.detail().sync is not None:
            return
        cluster.until_in_sync()
        ignore_array(cluster, ARRAY)
        release = ReleaseArgs(cluster.new_proposal_id(), ARRAY, force=True)
        cluster.client(cluster.writer()).call(Verb.RELEASE, release)
        self._create_array(paused=paused, level=level, options=options)

    def until_in_sync(self) -> None:
        """Wait until the array is in sync, for example after its initial resync."""
        self._untouched = False
        self.cluster.until_in_sync()

    def _create_array(self, *, paused: bool = False, level: int = 0, options: str = "") -> None:
        self._arrays_created += 1
        for disk in ("d1", "d2"):
            self.write_noise(disk)
        level = level or self.rng.choice(LEVELS)
        self.cluster.create(ARRAY, "d1", "d2", paused=paused, level=level, options=options)
        size = self.cluster.detail().array_sectors
        self._untouched = True
        self.blocks = scattered_blocks(
            BLOCKS, size // 8, len(self.names), seed=self._arrays_created
        )

    def write_noise(self, disk: str) -> None:
        """Fill the disk so that it differs from every other disk in every block."""
        fill_with_noise(self.cluster.image(disk), self._arrays_created)

    # --- load and faults ---------------------------------------------------------------------

    def load(
        self, pause_ms: int = 10, names: tuple[str, ...] = (), *, write_only: bool = False
    ) -> Load:
        """Return a load for the guests in `names`, by default all guests."""
        self._untouched = False
        known = f"/persist/known{self._arrays_created}"
        device = f"/dev/md/{ARRAY}"
        return Load(
            self.lab.guests, self.blocks, known, device, pause_ms, names, write_only=write_only
        )

    def fail_data_writes(self, name: str, disk: str) -> None:
        """Fail this guest's writes to the disk's data area. Bitmap writes still work."""
        self.lab[name].disks[disk].fail_writes(self.data_start(name))

    def data_start(self, name: str) -> int:
        """Return the lowest data offset of the array's members on this guest, in sectors."""
        offsets = self.lab[name].run(f"cat /sys/block/md_{ARRAY}/md/dev-*/offset").out.split()
        return min(map(int, offsets))

    def resume_to_mid_sync(self) -> int:
        """Resume the sync, and wait until it passes a random sector. Return its position."""
        self.cluster.set_pause(Verb.RESUME)
        size = self.cluster.detail().size_sectors
        position = self.cluster.until_synced_to(self.rng.randrange(size // 10, size // 2))
        assert position < size, "it was over before"
        return position

    def sleep_random(self, low_s: float = 0.5, high_s: float = 3.0) -> None:
        """Sleep for a random time."""
        time.sleep(self.rng.uniform(low_s, high_s))

    def reboot_and_rejoin(self, *names: str, load: Load) -> None:
        """Boot these guests, wait until they run the array, and restart their clients."""
        self.cluster.boot_and_start(*names)
        running = [n for n in self.names if n in self.cluster.daemons]
        self.cluster.until_running(ARRAY, *running)
        for name in names:
            load.start(self.lab[name])

    def others(self, name: str) -> list[str]:
        return [one for one in self.names if one != name]

    def in_sync_members(self) -> list[str]:
        """Return the names of the disks that are in sync."""
        found = self.cluster.members(ARRAY)
        return sorted(disk for disk, state in found.items() if state == "in_sync")

    # --- verification --------------------------------------------------------------------------

    def verify(self, load: Load) -> int:
        """Assert that both members are identical and contain every acknowledged write."""
        images: list[Path] = [self.cluster.image(disk) for disk in self.in_sync_members()]
        assert len(images) == 2, self.cluster.members()
        return load.verify(images)
