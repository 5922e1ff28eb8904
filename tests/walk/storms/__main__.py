"""Run rounds of storage faults. Exit code 0: passed; 1: a violation; 2: void, as it did too little.

flap: one box flaps, and the other dies during its recovery.
storm: faults of a box overlap with commands and with restarts of daemons.
"""

import argparse
import os
import random
import shlex
import signal
import sys
import time

from tests.vm.cluster.harness import WaitTimeoutError
from tests.vm.lab import LabError
from tests.walk import backend
from tests.walk.report import Report, Violation
from tests.walk.storms import checks, load, rounds
from tests.walk.storms.rig import Rig

WALKS = {"flap": rounds.flap, "storm": rounds.storm}
ARRAYS_MAX = 12
"""`San` has 25 disks, and one may be the quorum disk."""


def arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.walk.storms", description=__doc__)
    parser.add_argument("walk", choices=WALKS)
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--seconds", type=float, default=300, help="begin no round after this time")
    length.add_argument("--rounds", type=int, help="count rounds instead of seconds")
    parser.add_argument("--seed", type=int, default=random.randrange(10**8))
    hosts, arrays = range(2, load.HOSTS_MAX + 1), range(1, ARRAYS_MAX + 1)
    parser.add_argument("--hosts", type=int, choices=hosts, default=3, help="2 get a quorum disk")
    parser.add_argument("--arrays", type=int, choices=arrays, default=4, help="half are exclusive")
    parser.add_argument("--level", type=int, choices=(1, 10), default=1)
    parser.add_argument("--stretch", type=int, default=0, help="lengthen timings on a busy machine")
    parser.add_argument("--verbose", action="store_true", help="print every fault and command")
    backend.add_options(parser, "uml")
    return parser.parse_args()


def run(given, folder, report):
    shape = {name: getattr(given, name) for name in ("hosts", "arrays", "level", "stretch")}
    started_s, counts = time.monotonic(), report.counts

    def say(text):
        line = f"{time.strftime('%T', time.gmtime())} {text}; load {os.getloadavg()[0]:.1f}"
        print(line, flush=True)

    with Rig(folder, report, given.kernel, **shape) as rig:
        checks.until_flowing(rig)
        say(f"started in {time.monotonic() - started_s:.0f} s")
        end_s = time.monotonic() + given.seconds
        while counts["rounds"] < given.rounds if given.rounds else time.monotonic() < end_s:
            report.count("rounds")
            report.log(f"=== round {counts['rounds']}")
            faults = WALKS[given.walk](rig, given.seed, counts["rounds"])
            healed_s = time.monotonic()
            checks.settle(rig)
            count_work(rig)
            took_s = time.monotonic() - healed_s
            say(f"round {counts['rounds']}: {faults}; settled in {took_s:.0f} s")
        checks.check_at_end(rig)


def count_work(rig):
    counts, reports = rig.report.counts, rig.load_reports().values()
    for kind in ("writes", "reads"):
        counts[kind] = sum(sum(report[kind].values()) for report in reports)
    counts["seconds of the longest write"] = round(max(x["longest_write_s"] for x in reports))
    counts["member_faulty events"] = rig.count_events("member_faulty")


def main():
    given = arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # SIGTERM must stop the guests too.
    folder = backend.make_folder(given, f"{given.walk}-")
    print(f"{given.walk}, seed {given.seed}, logs in {folder}", flush=True)
    report = Report((folder / "walk.log").open("w", buffering=1), given.verbose)
    try:
        run(given, folder, report)
        is_void = not report.counts["member_faulty events"]
        code, verdict = (2, "VOID: no member has failed") if is_void else (0, "passed")
    except (Violation, WaitTimeoutError, LabError) as error:
        code, verdict = 1, f"FAILED: {error}"
    except KeyboardInterrupt:
        code, verdict = 2, "VOID: interrupted"
    report.log(verdict)
    print("\n".join(f"{count:8} {what}" for what, count in sorted(report.counts.items())))
    print(f"seed {given.seed}: {verdict}")
    again = shlex.join(sys.argv[1:]) + f" --seed {given.seed}" * ("--seed" not in sys.argv)
    print(f"logs are kept in {folder}; the same choices: python -m tests.walk.storms {again}")
    return code


if __name__ == "__main__":
    sys.exit(main())
