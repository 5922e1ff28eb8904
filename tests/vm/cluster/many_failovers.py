"""Two installed hosts with many failovers, each of one mirror with ext4. node1 owns them all."""

import json
import time

from mdcluster.control.verbs import CreateArgs, Verb
from tests.vm.cluster.installed import InstalledCluster
from tests.vm.cluster.many_arrays import BOXES, LIMIT_S, POLL_S, add_slices

MOUNTS = "/srv/r"
MAKE_FILE_SYSTEM = "mkfs.ext4 -q -b1024 -m0 -N64 -E nodiscard /dev/md_r{number}"
FILE_LINES = 1000


class ManyFailovers(InstalledCluster):
    def __init__(self, lab, count):
        super().__init__(lab, members="/dev/mapper/d?-*")
        self.count = count
        self.owner, self.survivor = lab.guests

    def create_arrays(self):
        self.make_writer(self.owner)
        for number in range(self.count):
            add_slices(self.lab, [number])
            paths = tuple(f"/dev/mapper/{box}-{number}" for box in BOXES)
            options = {"assume_clean": True, "run": True, "exclusive": True}
            args = CreateArgs(self.new_proposal_id(), f"r{number}", 1, len(paths), paths, **options)
            self.client(self.owner.name).call(Verb.CREATE, args)
            self.owner.run(MAKE_FILE_SYSTEM.format(number=number), timeout_s=LIMIT_S)

    def add_failover(self, number):
        """Return the seconds that the command took."""
        command = ["mdcadm", "--failover", f"r{number}", f"--mount={MOUNTS}{number}"]
        return self.owner.run(command, timeout_s=LIMIT_S).took_s

    def until_mounted(self, guest):
        def is_mounted():
            return guest.read_text("/proc/mounts").count(f" {MOUNTS}") == self.count

        self.until(lambda: is_mounted() or time.sleep(POLL_S), "all are mounted", LIMIT_S)

    def forecast_takeover_s(self):
        """Return the time in which, by --what-if, the last array would move to the survivor."""
        outcomes = []

        def all_move():
            command = f"mdcadm --what-if {self.owner.name} --json"
            text = self.survivor.run(command, check=False, timeout_s=LIMIT_S).out
            rows = json.loads(text or "{}").get("rows", ())
            outcomes[:] = [one for row in rows if row["kind"] == "host" for one in row["outcomes"]]
            return {one["verdict"] for one in outcomes} == {"moves"} or time.sleep(POLL_S)

        self.until(all_move, "the forecast is that all arrays move", LIMIT_S)
        return max(one["time_ms"] for one in outcomes) / 1000

    def write_files(self):
        """Sync only the files, so that the next mount has to recover each file system's log."""
        for number in range(self.count):
            self.owner.write_text(f"{MOUNTS}{number}/file", _content(number))
        self.owner.run(f"sync {MOUNTS}*/file {MOUNTS}*", timeout_s=LIMIT_S)

    def verify_files(self):
        for number in range(self.count):
            assert self.survivor.read_text(f"{MOUNTS}{number}/file") == _content(number), number

    def journal(self, guest):
        """Return each entry's monotonic time in seconds, and its text."""
        command = "journalctl -b -o json --output-fields=MESSAGE"
        entries = map(json.loads, guest.run(command, timeout_s=LIMIT_S).lines)
        return [(int(x["__MONOTONIC_TIMESTAMP"]) / 1e6, str(x.get("MESSAGE"))) for x in entries]


def _content(number):
    return "".join(f"array {number}, line {line}\n" for line in range(FILE_LINES))
