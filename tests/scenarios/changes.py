"""The changes that a scenario can request with `propose NODE ID VERB ...`."""

from dataclasses import replace

from mdcluster.core.model import changes
from mdcluster.core.model.array import SyncKind
from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId
from mdcluster.core.rules.adoption import with_owner
from mdcluster.core.rules.creation import create as create_state
from mdcluster.core.rules.forks import state_of_half
from tests.scenarios.formatting import SECTORS_PER_MIB
from tests.scenarios.hosts import Host

SIZE_SECTORS = 64 * SECTORS_PER_MIB
CREATE_OPTIONS = ("clean", "small", "raid10")


class Changes:
    """The verbs of `propose`. Each method `change_VERB` builds the change for one verb."""

    def _host(self, name: str) -> Host:
        raise NotImplementedError

    def change_create(self, array: str, *devices: str) -> changes.Change:
        """`create r0 d1 d2 [clean] [small] [raid10]` creates a RAID1 or RAID10 on 64 MiB disks.

        `clean` skips the initial resync, and `small` uses only 32 MiB of each disk.
        """
        names = [d for d in devices if d not in CREATE_OPTIONS]
        members = tuple(new_member(d, role) for role, d in enumerate(names))
        return changes.CreateArray(
            array=ArrayId(array),
            name=array,
            level=10 if "raid10" in devices else 1,
            layout=0x102 if "raid10" in devices else 0,
            chunk_sectors=SECTORS_PER_MIB if "raid10" in devices else 0,
            raid_disks=len(members),
            size_sectors=SIZE_SECTORS // 2 if "small" in devices else SIZE_SECTORS,
            bitmap_chunk_sectors=SECTORS_PER_MIB,
            members=members,
            assume_clean="clean" in devices,
            now_s=1,
        )

    def change_adopt(self, array: str, *devices: str) -> changes.Change:
        """`adopt r0 d1 d2 [events=1.8] [name=r1] [slots=8] [owner=b]` adopts a plain RAID1."""
        names = [d for d in devices if "=" not in d]
        options = dict(d.split("=") for d in devices if "=" in d)
        term, _, seq = options.get("events", "0.20").partition(".")
        create = self.change_create(array, *names, "clean")
        assert isinstance(create, changes.CreateArray)
        change = changes.AdoptArray(
            array=create.array,
            state=replace(
                create_state(create),
                name=options.get("name", array),
                slot_count=int(options.get("slots", "64")),
            ),
            paths=tuple(new.path for new in create.members),
            events=CommitVersion(int(term), int(seq)).events,
        )
        return with_owner(change, self._host(options["owner"]).node if "owner" in options else None)

    def change_keep_half(self, array, *devices):
        """`keep-half r0 d1` keeps this half of a fork, with the commit stored on its first disk."""
        entry = self.world.disks[devices[0]].entry
        half = state_of_half(entry.state, (entry.state.member(device) for device in devices))
        return changes.AdoptArray(
            array, half, tuple(f"/dev/{d}" for d in devices), entry.version.events
        )

    def change_restore(self, array, *devices):
        return changes.RestoreSuperblocks(
            array, tuple(new_member(device, -1) for device in devices)
        )

    def change_release(self, array: str) -> changes.Change:
        return changes.ReleaseArray(ArrayId(array))

    def change_rename(self, array: str, name: str) -> changes.Change:
        return changes.RenameArray(ArrayId(array), name)

    def change_assemble(self, array: str, *options: str) -> changes.Change:
        readonly = "readonly" in options
        omit = tuple(DeviceId(word[5:]) for word in options if word.startswith("omit="))
        return changes.StartArray(
            ArrayId(array), run="run" in options, readonly=readonly, omit=omit
        )

    def change_stop(self, array: str) -> changes.Change:
        return changes.StopArray(ArrayId(array))

    def change_stop_on(self, array: str, name: str) -> changes.Change:
        return changes.StopArray(ArrayId(array), self._host(name).node)

    def change_assemble_on(self, array: str, name: str) -> changes.Change:
        return changes.StartArray(ArrayId(array), node=self._host(name).node)

    def change_exclusive(self, array: str, name: str) -> changes.Change:
        return changes.SetExclusive(ArrayId(array), True, self._host(name).node)

    def change_activate(self, array: str, name: str, *options: str) -> changes.Change:
        node, migrate = self._host(name).node, "migrate" in options
        start = changes.StartArray(ArrayId(array), node=node, exclusive=True, migrate=migrate)
        return replace(start, run_after_wait="run-after-wait" in options)

    def change_bitmap(self, array: str, kind: str, chunk_mib: str = "0") -> changes.Change:
        return changes.SetBitmap(
            ArrayId(array), kind == "internal", int(chunk_mib) * SECTORS_PER_MIB
        )

    def change_readonly(self, array: str) -> changes.Change:
        return changes.SetReadonly(ArrayId(array), on=True)

    def change_readwrite(self, array: str) -> changes.Change:
        return changes.SetReadonly(ArrayId(array), on=False)

    def change_cache(self, array: str, device: str, kind: str) -> changes.Change:
        """`cache r0 d1 protected|volatile`"""
        return changes.SetProtectedCache(ArrayId(array), DeviceId(device), kind == "protected")

    def change_pause(self, array: str) -> changes.Change:
        return changes.SetPaused(ArrayId(array), on=True, now_s=1)

    def change_resume(self, array: str) -> changes.Change:
        return changes.SetPaused(ArrayId(array), on=False)

    def change_check(self, array: str) -> changes.Change:
        return changes.BeginSync(ArrayId(array), SyncKind.CHECK)

    def change_repair(self, array, *options):
        """`repair r0 [trust=d2] [listed-only]`"""
        trusted = next((word[6:] for word in options if word.startswith("trust=")), None)
        only = "listed-only" in options
        return changes.BeginSync(array, SyncKind.REPAIR, trusted=trusted, listed_only=only)

    def change_budget(self, *limits):
        """`budget syncs_max=1 total_speed_kib=1024`"""
        pairs = (limit.split("=") for limit in limits)
        return changes.SetSyncBudget(**{name: int(value) for name, value in pairs})

    def change_window(self, array, word):
        """`window r0 open|closed`"""
        return changes.SetCheckWindow(array, 0, word == "open")

    def change_idle(self, array: str) -> changes.Change:
        return changes.CancelScrub(ArrayId(array))

    def change_raid_disks(self, array: str, count: str) -> changes.Change:
        return changes.SetRaidDisks(ArrayId(array), int(count))

    def change_size(self, array: str, size_mib: str) -> changes.Change:
        return changes.SetSize(ArrayId(array), int(size_mib) * SECTORS_PER_MIB)

    def change_enlarge(self, array, size_mib, *devices):
        size = int(size_mib) * SECTORS_PER_MIB
        return changes.SetSize(ArrayId(array), size, tuple((device, size) for device in devices))

    def change_fail(self, array: str, device: str) -> changes.Change:
        return changes.FailMember(ArrayId(array), DeviceId(device), "an administrator says so")

    def change_remove(self, array: str, device: str) -> changes.Change:
        return changes.RemoveMember(ArrayId(array), DeviceId(device))

    def change_add(self, array: str, device: str) -> changes.Change:
        member = replace(new_member(device, -1), site=self.world.sites.get(device, ""))
        return changes.AddMember(ArrayId(array), member)

    def change_replace(self, array: str, device: str, by: str = "") -> changes.Change:
        """`replace r0 d1 [d3]` replaces member d1 by the spare d3, or by any spare."""
        spare = DeviceId(by) if by else None
        return changes.ReplaceMember(ArrayId(array), DeviceId(device), spare)

    def change_re_add(self, array: str, device: str) -> changes.Change:
        return changes.ReAddMember(ArrayId(array), DeviceId(device), f"/dev/{device}")

    def change_split(self, array, device):
        return changes.SplitMember(array, device, "snap", "snap", 1)

    def change_rejoin(self, array, device):
        return changes.ReAddMember(array, device, f"/dev/{device}", snapshot="snap")

    def change_reader(self, array, name, word):
        return changes.SetSnapshotReader(array, "snap", self._host(name).node, word == "on")

    def change_erase(self, array: str, device: str) -> changes.Change:
        """`erase r0 d1` erases disk d1, whose superblock names it as a member of r0."""
        return changes.EraseDevice(ArrayId(array), DeviceId(device), f"/dev/{device}")

    def change_give_up(self, array: str, *options: str) -> changes.Change:
        """`give-up r0 [lost]` forgets a stopped array whose last copy is to be erased, or lost."""
        return changes.ForgetArray(ArrayId(array), lost="lost" in options)

    def change_hand_over(self, target: str) -> changes.Change:
        return changes.TransferWriter(self._host(target).node)

    def change_admit(self, name: str) -> changes.Change:
        """`admit c2` binds the host's clusterips line to its new node UUID, c2."""
        return changes.BindVoter(self._host(name).name, self._host(name).node, replace=True)

    def change_add_voter(self, line: str) -> changes.Change:
        return changes.AddVoter(line, 100)

    def change_remove_voter(self, line: str) -> changes.Change:
        return changes.RemoveVoter(line)


def new_member(device: str, role: int) -> changes.NewMember:
    return changes.NewMember(
        DeviceId(device), f"/dev/{device}", SECTORS_PER_MIB, SIZE_SECTORS, role
    )
