"""A simulated administrator who blindly runs any harmless cure that `--why` or a refusal prints."""

import json
import subprocess
import time
from collections import Counter

from mdcluster.control.json_records import from_json
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.core.model.cures import DEVICE, NODE, Cure
from mdcluster.members.discovery.registry import RESCAN_MIN_INTERVAL_MS
from tests.timings import TIMEOUT_S
from tests.walk.copies.disks import BLOCKS
from tests.walk.copies.health import exit_codes
from tests.walk.report import Violation

POLL_S = 0.3
REPORT_LAG_S = 2 * RESCAN_MIN_INTERVAL_MS / 1000
"""For this long after a fault's end or a cure, a report may rest on an earlier scan or sample."""
TRIES_MAX = 3
"""A cure may need retries, because the state can change or a refusal can say to try again."""


def _is_last_copy_lost(wait):
    """Without an older copy, this problem has no cure, not even a risky one."""
    return "check the storage" in wait.ends or "has the last copy" in wait.ends


class Administrator:
    """The follower of cures. `new_disk` is a function that returns an empty non-member disk.

    `rng` draws among the printed cures. Without it, they are tried in their order.
    """

    def __init__(self, rig, new_disk, rng=None):
        self._rig, self._new_disk, self._rng = rig, new_disk, rng
        self._tries = Counter()

    def restore_health(self):
        """Run cures until every node is healthy. Return False if the next cure would lose data."""
        rig, end_s, before = self._rig, time.monotonic() + TIMEOUT_S, []
        changed_s = time.monotonic()
        while any(exit_codes(rig, node)[1] for node in rig.nodes.awake):
            is_fresh = time.monotonic() > changed_s + REPORT_LAG_S
            problems = self._problems()
            if time.monotonic() > end_s:
                raise Violation(f"no cure: {problems}")
            self._act_as_application(problems)
            printed = [wait.cures for wait in problems if wait.cures or _is_last_copy_lost(wait)]
            if printed and printed == before:  # Act only if two polls in a row agree.
                if not all(cure.risky for cure in printed[0]):
                    self.follow(self._draw(cure for cures in printed for cure in cures))
                    printed, changed_s = [], time.monotonic()
                elif is_fresh:
                    return False
            before = printed
            time.sleep(POLL_S)
        rig.report.count("cured")
        return True

    def _problems(self):
        """Return the problems, worst first. `--why` runs first to rescan the disks for cures."""
        admin, node = self._rig.admin, self._rig.nodes.awake[0]
        admin.query(node, Verb.WHY, NoArgs())
        status = admin.status(node)
        return status.problems if status else ()

    def _act_as_application(self, problems):
        """Write to the array to clear unreadable ranges and failed requests, as no command does."""
        rig, causes = self._rig, {wait.cause for wait in problems}
        detail = rig.detail()
        if "unreadable" in causes:
            for node in detail.running[:1]:
                rig.write(node, rig.unreadable_blocks())
        for node in detail.running if "requests" in causes else ():
            rig.write(node, [BLOCKS // 2 - 1])

    def _members(self):
        return tuple((m.uuid, m.state) for m in self._rig.detail().members)

    def _draw(self, cures):
        """Return one of the least tried cures that are not risky, or None."""
        harmless, members = [cure for cure in cures if not cure.risky], self._members()
        if self._rng:
            self._rng.shuffle(harmless)
        return min(harmless, key=lambda cure: self._tries[cure, members], default=None)

    def follow(self, cure):
        """Run the cure and, if it is refused, a cure of that refusal."""
        if refusal := self.run(cure):
            if other := self._draw(from_json(Cure, x, "cure") for x in refusal.get("cures", ())):
                self.follow(other)
            else:
                time.sleep(1)

    def run(self, cure):
        """Run the commands of the cure, and return the first refusal or None."""
        rig, members = self._rig, self._members()
        self._tries[cure, members] += 1
        if self._tries[cure, members] > TRIES_MAX:
            raise Violation(f"bad cure: {cure} has changed nothing, {TRIES_MAX} times")
        rig.report.count("cures run")
        disk = any(DEVICE in command for command in cure.commands) and self._new_disk()
        for command in cure.commands:
            words = [str(disk.path) if word == DEVICE else word for word in command]
            if NODE in words:
                others = [one for one in rig.nodes.awake if one != rig.writer()]
                words[words.index(NODE)] = others[self._tries[cure, members] % len(others)]
            added = {one: one.superblock for one in rig.disks if str(one.path) in words}
            refusal = self._run(cure.node or rig.nodes.awake[0], words)
            for one, before in added.items():
                one.note_new_member(before)
            if refusal:
                return refusal
        return None

    def _run(self, node, words):
        """Run a command of a cure on this node, and return its refusal or None."""
        rig = self._rig
        try:
            ran = rig.run_tool(node, [*words, "--json"])
        except subprocess.TimeoutExpired as late:
            raise Violation(f"bad cure: {' '.join(words)} hangs: {late.stderr}") from None
        rig.report.log(
            rig.admin.shorten_paths(f"{node}: {' '.join(words)} -> {ran.stderr.strip()}")
        )
        if not ran.stdout:
            raise Violation(f"bad cure: {' '.join(words)}: {ran.stderr}")
        results = json.loads(ran.stdout).get("results", ())
        return next((one for one in results if one["state"] == "refused"), None)
