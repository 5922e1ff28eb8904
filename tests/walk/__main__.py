"""Run a random walk. Exit code 0: passed; 1: a violation; 2: void, because it did too little."""

import argparse
import math
import random
import shutil
import signal
import sys
import time

from tests.cluster.support.harness import WaitTimeoutError
from tests.walk import backend, quota
from tests.walk.admin import DONE, LOST, REFUSED
from tests.walk.nodes import TOPOLOGIES
from tests.walk.report import Report, Violation
from tests.walk.walk import Walk

ROUND_S = 300
"""The longest time that the walk spends on one cluster."""
OVERTIME_S = 600
"""How much longer the last round may take to meet the quota."""
STEP_S = 0.5
"""With --steps, each step counts as this long, so that no bound depends on the machine's speed."""


def arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.walk", description=__doc__)
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--seconds", type=float, default=60)
    length.add_argument("--steps", type=int, help="count steps instead of seconds")
    parser.add_argument("--seed", type=int, default=random.randrange(10**8))
    parser.add_argument("--verbose", action="store_true", help="print every step")
    backend.add_options(parser)
    return parser.parse_args()


def topologies(seed, rounds):
    """Return each round's topology. "pair" often lacks a quorum, so only long walks reach it."""
    names = ("three", "witness", "pair") if seed % 2 else ("witness", "three", "pair")
    return [names[number % len(names)] for number in range(rounds)]


def run(base, seed, seconds, report, by_steps, kernel):
    begun_s, counts = time.monotonic(), report.counts
    names = topologies(seed, math.ceil(seconds / ROUND_S))
    for number, name in enumerate(names, 1):

        def enough(number=number):
            spent_s = counts["steps"] * STEP_S if by_steps else time.monotonic() - begun_s
            if number < len(names):
                return spent_s > seconds * number / len(names)
            met = spent_s > seconds + OVERTIME_S or not quota.shortfall(counts, seconds, kernel)
            return spent_s >= seconds and met

        folder = base / f"{number}-{name}"
        folder.mkdir()
        report.log(f"=== {folder.name}")
        with Walk(folder, TOPOLOGIES[name], f"{seed} {number}", report, kernel) as walk:
            walk.begin()
            while not enough():
                walk.epoch(enough)
                print(
                    f"{time.monotonic() - begun_s:5.0f} s  {name:8}{quota.changes(counts)} changes,"
                    f" {counts['kill']} kills, {counts['freeze']} freezes,"
                    f" {counts['writes']} writes",
                    flush=True,
                )
        report.raise_violations()
        shutil.rmtree(folder)


def print_counts(counts):
    outcomes = (DONE, REFUSED, LOST)
    print(f"{'verb':18}" + "".join(f"{outcome:>8}" for outcome in outcomes))
    for verb in quota.CHANGES:
        print(f"{verb:18}" + "".join(f"{counts[f'{verb} {outcome}']:8}" for outcome in outcomes))
    others = sorted(item for item in counts.items() if not item[0].endswith(outcomes))
    print(", ".join(f"{what}: {count}" for what, count in others))


def main():
    given = arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # SIGTERM must stop the daemons too.
    base = backend.make_folder(given, "walk-")
    by_steps = given.steps is not None
    seconds = given.steps * STEP_S if by_steps else given.seconds
    length = f"--steps {given.steps}" if by_steps else f"--seconds {seconds:g}"
    length += f" --kernel {given.kernel}" if given.kernel else ""
    again = f".venv/bin/python -m tests.walk --seed {given.seed} {length}"
    print(f"seed {given.seed}, {length}, logs in {base}", flush=True)
    report = Report((base / "walk.log").open("w", buffering=1), given.verbose)
    try:
        run(base, given.seed, seconds, report, by_steps, given.kernel)
        missing = quota.shortfall(report.counts, seconds, given.kernel)
        code, verdict = (2, f"VOID: {'; '.join(missing)}") if missing else (0, "passed")
    except (Violation, WaitTimeoutError) as error:
        code, verdict = 1, f"FAILED: {error}"
    report.log(verdict)
    print_counts(report.counts)
    print(f"seed {given.seed}: {verdict}")
    if code:
        print(f"logs and images are kept in {base}; the same choices: {again}")
    else:
        shutil.rmtree(base)
    return code


if __name__ == "__main__":
    sys.exit(main())
