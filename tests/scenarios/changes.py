"""The changes that a scenario can request with `propose NODE ID VERB ...`."""

from dataclasses import replace

from mdcluster.core import model as m
from mdcluster.core.rules.creation import create as create_state
from mdcluster.core.rules.forks import half_of
from tests.scenarios.hosts import Host
from tests.scenarios.words import MIB

SIZE_SECTORS = 64 * MIB
CREATE_WORDS = ("clean", "small", "raid10")


class Changes:
    """The verbs of `propose`. Each method `change_VERB` builds the change for one verb."""

    def _host(self, name: str) -> Host:
        raise NotImplementedError

    def change_create(self, array: str, *devices: str) -> m.Change:
        """`create r0 d1 d2 [clean] [small] [raid10]` creates a RAID1 or RAID10 on 64 MiB disks.

        `clean` skips the initial resync, and `small` uses only 32 MiB of each disk.
        """
        names = [d for d in devices if d not in CREATE_WORDS]
        members = tuple(new_member(d, role) for role, d in enumerate(names))
        return m.CreateArray(
            array=m.ArrayId(array),
            name=array,
            level=10 if "raid10" in devices else 1,
            layout=0x102 if "raid10" in devices else 0,
            chunk_sectors=MIB if "raid10" in devices else 0,
            raid_disks=len(members),
            size_sectors=SIZE_SECTORS // 2 if "small" in devices else SIZE_SECTORS,
            bitmap_chunk_sectors=MIB,
            members=members,
            assume_clean="clean" in devices,
            now_s=1,
        )

    def change_adopt(self, array: str, *devices: str) -> m.Change:
        """`adopt r0 d1 d2 [events=1.8] [name=r1] [slots=8]` adopts a clean, plain md RAID1."""
        names = [d for d in devices if "=" not in d]
        options = dict(d.split("=") for d in devices if "=" in d)
        term, _, seq = options.get("events", "0.20").partition(".")
        create = self.change_create(array, *names, "clean")
        assert isinstance(create, m.CreateArray)
        return m.AdoptArray(
            array=create.array,
            state=replace(
                create_state(create),
                name=options.get("name", array),
                slot_count=int(options.get("slots", "64")),
            ),
            paths=tuple(new.path for new in create.members),
            events=m.Stamp(int(term), int(seq)).events,
        )

    def change_keep_half(self, array, *devices):
        """`keep-half r0 d1` keeps this half of a fork, with the commit stored on its first disk."""
        entry = self.world.disks[devices[0]].entry
        half = half_of(entry.state, (entry.state.member(device) for device in devices))
        return m.AdoptArray(array, half, tuple(f"/dev/{d}" for d in devices), entry.stamp.events)

    def change_restore(self, array, *devices):
        return m.RestoreSuperblocks(array, tuple(new_member(device, -1) for device in devices))

    def change_release(self, array: str) -> m.Change:
        return m.ReleaseArray(m.ArrayId(array))

    def change_assemble(self, array: str, *options: str) -> m.Change:
        readonly = "readonly" in options
        omit = tuple(m.DeviceId(word[5:]) for word in options if word.startswith("omit="))
        return m.StartArray(m.ArrayId(array), run="run" in options, readonly=readonly, omit=omit)

    def change_stop(self, array: str) -> m.Change:
        return m.StopArray(m.ArrayId(array))

    def change_stop_on(self, array: str, name: str) -> m.Change:
        return m.StopArray(m.ArrayId(array), self._host(name).node)

    def change_assemble_on(self, array: str, name: str) -> m.Change:
        return m.StartArray(m.ArrayId(array), node=self._host(name).node)

    def change_exclusive(self, array: str, name: str) -> m.Change:
        return m.SetExclusive(m.ArrayId(array), True, self._host(name).node)

    def change_activate(self, array: str, name: str, *options: str) -> m.Change:
        node, migrate = self._host(name).node, "migrate" in options
        start = m.StartArray(m.ArrayId(array), node=node, exclusive=True, migrate=migrate)
        return replace(start, run_after_wait="run-after-wait" in options)

    def change_bitmap(self, array: str, kind: str, chunk_mib: str = "0") -> m.Change:
        return m.SetBitmap(m.ArrayId(array), kind == "internal", int(chunk_mib) * MIB)

    def change_readonly(self, array: str) -> m.Change:
        return m.SetReadonly(m.ArrayId(array), on=True)

    def change_readwrite(self, array: str) -> m.Change:
        return m.SetReadonly(m.ArrayId(array), on=False)

    def change_pause(self, array: str) -> m.Change:
        return m.SetPaused(m.ArrayId(array), on=True, now_s=1)

    def change_resume(self, array: str) -> m.Change:
        return m.SetPaused(m.ArrayId(array), on=False)

    def change_check(self, array: str) -> m.Change:
        return m.BeginSync(m.ArrayId(array), m.SyncKind.CHECK)

    def change_repair(self, array: str) -> m.Change:
        return m.BeginSync(m.ArrayId(array), m.SyncKind.REPAIR)

    def change_idle(self, array: str) -> m.Change:
        return m.StopLooking(m.ArrayId(array))

    def change_raid_disks(self, array: str, count: str) -> m.Change:
        return m.SetRaidDisks(m.ArrayId(array), int(count))

    def change_size(self, array: str, size_mib: str) -> m.Change:
        return m.SetSize(m.ArrayId(array), int(size_mib) * MIB)

    def change_enlarge(self, array, size_mib, *devices):
        size = int(size_mib) * MIB
        return m.SetSize(m.ArrayId(array), size, tuple((device, size) for device in devices))

    def change_fail(self, array: str, device: str) -> m.Change:
        return m.FailMember(m.ArrayId(array), m.DeviceId(device), "an administrator says so")

    def change_remove(self, array: str, device: str) -> m.Change:
        return m.RemoveMember(m.ArrayId(array), m.DeviceId(device))

    def change_add(self, array: str, device: str) -> m.Change:
        member = replace(new_member(device, -1), site=self.world.sites.get(device, ""))
        return m.AddMember(m.ArrayId(array), member)

    def change_replace(self, array: str, device: str, by: str = "") -> m.Change:
        """`replace r0 d1 [d3]` replaces member d1 by the spare d3, or by any spare."""
        spare = m.DeviceId(by) if by else None
        return m.ReplaceMember(m.ArrayId(array), m.DeviceId(device), spare)

    def change_re_add(self, array: str, device: str) -> m.Change:
        return m.ReAddMember(m.ArrayId(array), m.DeviceId(device), f"/dev/{device}")

    def change_split(self, array, device):
        return m.SplitMember(array, device, "snap", "snap", 1)

    def change_rejoin(self, array, device):
        return m.ReAddMember(array, device, f"/dev/{device}", snapshot="snap")

    def change_reader(self, array, name, word):
        return m.SetSnapshotReader(array, "snap", self._host(name).node, word == "on")

    def change_erase(self, array: str, device: str) -> m.Change:
        """`erase r0 d1` erases disk d1, whose superblock names it as a member of r0."""
        return m.EraseDevice(m.ArrayId(array), m.DeviceId(device), f"/dev/{device}")

    def change_give_up(self, array: str, *options: str) -> m.Change:
        """`give-up r0 [lost]` forgets a stopped array whose last copy is to be erased, or lost."""
        return m.ForgetArray(m.ArrayId(array), lost="lost" in options)

    def change_hand_over(self, target: str) -> m.Change:
        return m.HandOver(self._host(target).node)

    def change_admit(self, name: str) -> m.Change:
        """`admit c2` binds the host's clusterips line to its new node UUID, c2."""
        return m.BindVoter(self._host(name).name, self._host(name).node, replace=True)

    def change_add_voter(self, line: str) -> m.Change:
        return m.AddVoter(line, 100)

    def change_remove_voter(self, line: str) -> m.Change:
        return m.RemoveVoter(line)


def new_member(device: str, role: int) -> m.NewMember:
    return m.NewMember(m.DeviceId(device), f"/dev/{device}", MIB, SIZE_SECTORS, role)
