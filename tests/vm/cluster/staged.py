"""Fault injection that makes a member's requests hang, and then fail in two stages on command.

md acknowledges a write early only if errors arrive in a certain order. Each stage is a suspended
device that fails all requests once it is resumed, so the order does not depend on timing.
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
        """Route requests to the stages. Each range is (first sector, {kind: stage}) and ends at the
        next range. A kind is "read", "write" or "flush", and unlisted kinds work normally."""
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
        """Fail the requests that wait at this stage, and all that reach it later."""
        self._guest.run(["dmsetup", "resume", stage])

    def in_flight(self):
        """Return the numbers of reads and of writes that the member has not completed."""
        number = f"$(stat -L -c %Hr:%Lr {self._disk.path})"
        reads, writes = self._guest.run(f"cat /sys/dev/block/{number}/inflight").out.split()
        return int(reads), int(writes)

    def heal(self):
        """Heal the disk and resume both stages. A suspended stage would hang the daemon's scan."""
        self._guest.run("dmsetup resume first second")
        self._disk.heal()
