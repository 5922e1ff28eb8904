"""A member whose requests hang, and then fail in two stages, when the test says so.

md acknowledges a write early only if errors arrive in a certain order. Each stage is a suspended
device that fails everything once it is resumed, so that order does not depend on timing.
"""

# dm-error would accept flushes; dm-flakey fails them too.
SET_UP = """
for stage in first second; do
    dmsetup info $stage >/dev/null 2>&1 || echo 0 $2 flakey $1 0 0 86400 | dmsetup create $stage
    dmsetup suspend --noflush --nolockfs $stage
done
dmsetup load $0
dmsetup suspend --noflush --nolockfs $0
dmsetup resume $0
"""


class StagedFault:
    def __init__(self, guest, disk):
        self._guest = guest
        self._disk = guest.disks[disk]
        self._device = f"/dev/disk/lab/{disk}"

    def arm(self, *ranges):
        """Each range is (first sector, {"read" | "write" | "flush": stage}) and reaches to the
        next one. Requests of the kinds that it does not name work."""
        ends = [start for start, _ in ranges[1:]] + [self._disk.sectors]
        table = ""
        for (start, stages), end in zip(ranges, ends, strict=True):
            targets = (
                f"/dev/mapper/{stages[kind]}" if kind in stages else self._device
                for kind in ("read", "write", "flush")
            )
            routes = " ".join(f"{target} {start} 0" for target in targets)
            table += f"{start} {end - start} delay {routes}\n"
        words = [self._disk.name, self._device, str(self._disk.sectors)]
        self._guest.run(["sh", "-ec", SET_UP, *words], stdin=table.encode())

    def fail(self, stage):
        """The requests that wait at this stage fail, and so do later ones."""
        self._guest.run(["dmsetup", "resume", stage])

    def in_flight(self):
        """The numbers of reads and of writes that the member has not completed."""
        number = f"$(stat -L -c %Hr:%Lr {self._disk.path})"
        reads, writes = self._guest.run(f"cat /sys/dev/block/{number}/inflight").out.split()
        return int(reads), int(writes)

    def heal(self):
        """A stage that stayed suspended would hang the daemon's scan for members."""
        self._guest.run("dmsetup resume first second")
        self._disk.heal()
