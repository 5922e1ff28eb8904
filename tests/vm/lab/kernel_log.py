"""The check of the guests' consoles for kernel warnings, crashes and hung tasks."""

import re

PROBLEM = re.compile(
    r"WARNING: .*|BUG[: ].*|Oops.*|Kernel panic.*|INFO: task .* blocked for more than.*"
    r"|rcu.* detected stall.*"
)
ACCEPTED = {
    "blk_rq_set_mixed_merge": "dm-multipath marks requests as fail-fast, which Linux merges badly",
}
"""The known warnings, each with its reason. KERNEL.md lists those that users see."""
MD_STATE = """
cd /sys/block
grep -sH . md*/md/*_state md*/md/s*_[lh]* md*/md/*sync* md*/md/dev-*/state md*/md/dev-*/*bad*
for p in $(grep -ls "State:.D" /proc/[0-9]*/task/*/status); do
    echo "waits: $(cat ${p%/*}/comm)" && cat ${p%/*}/stack
done; true
"""
"""A script that prints md's sysfs state and the kernel stacks of blocked tasks."""


class KernelLog:
    def __init__(self, lab):
        self._offsets = dict.fromkeys(lab.guests, 0)
        self.new_problems()

    def new_problems(self):
        """Return the problems that the kernels have logged since the last call."""
        found = []
        for guest, offset in self._offsets.items():
            if guest.machine.console.exists():
                with guest.machine.console.open("rb") as console:
                    console.seek(offset)
                    text = console.read().rpartition(b"\n")[0]
                self._offsets[guest] += len(text)
                lines = PROBLEM.findall(text.decode(errors="replace"))
                found += [f"{guest.name}: {line.strip()}" for line in lines]
        return [line for line in found if not any(known in line for known in ACCEPTED)]
