"""Run the copy walk. Exit code 0: passed; 1: a violation; 2: void, because it did too little."""

import argparse
import math
import multiprocessing
import os
import random
import shutil
import signal
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor

from tests.cluster.support.harness import WaitTimeoutError
from tests.walk import backend, quota
from tests.walk.copies import planted, rules, steps
from tests.walk.copies.checks import check_all
from tests.walk.copies.rig import Rig
from tests.walk.copies.steps import Steps
from tests.walk.report import Report, Violation

WEIGHTS = steps.WEIGHTS | rules.weights()
UNTAKEN_WEIGHT = 3
ROUND_STEPS = 60
LEVELS = (1, 1, 10)
STEPS_PER_MINUTE = 20
EVERY_STEP_S = 600
"""A walk of this length must have taken every kind of step."""


def arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.walk.copies", description=__doc__)
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--seconds", type=float, default=60)
    length.add_argument("--steps", type=int, help="take this many steps, shared among the clusters")
    parser.add_argument("--seed", type=int, default=random.randrange(10**8))
    parser.add_argument("--clusters", type=int, help="how many walk side by side (4; guests: 1)")
    backend.add_options(parser)
    steps = [step.__name__ for step in WEIGHTS]
    parser.add_argument("--without", nargs="+", choices=steps, default=(), metavar="STEP")
    parser.add_argument("--only", nargs="+", choices=steps, default=steps, metavar="STEP")
    parser.add_argument("--plant", choices=planted.NAMES, default="", help="remove this rule")
    return parser.parse_args()


def weights(earlier):
    """From the second round on, favour the steps that the `earlier` rounds have not taken."""
    return [
        max(weight, UNTAKEN_WEIGHT) if earlier and not earlier[f"step {step.__name__}"] else weight
        for step, weight in WEIGHTS.items()
    ]


def walk_round(folder, report, end_s, steps_max, kernel, earlier):
    seed = folder.name
    has_sites = random.Random(f"{seed} sites").random() < 1 / 3
    report.log(f"{has_sites=}")
    with Rig(folder, report, kernel, has_sites=has_sites) as rig:
        steps = Steps(rig, random.Random(seed), random.Random(f"{seed} level").choice(LEVELS))
        steps.start_anew()
        for number in range(min(ROUND_STEPS, steps_max)):
            if time.monotonic() > end_s:
                break
            # Each step has its own generator, so that timing does not shift later choices.
            steps.rng = rng = random.Random(f"{seed} {number}")
            (step,) = rng.choices(list(WEIGHTS), weights(earlier))
            report.log(f"--- {step.__name__}")
            if step(steps) is not False:
                report.count(f"step {step.__name__}")
                report.count("steps")
            if rng.random() < 0.6:
                steps.wait_for_syncs()
            check_all(rig, rng)
    report.raise_violations()


def walk(base, seed, end_s, steps_max, kernel):
    """Walk fresh clusters until `end_s` or `steps_max`. Return the counts and the violations."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # SIGTERM must stop the daemons too.
    counts, violations, number = Counter(), [], 0
    while time.monotonic() < end_s and (steps_left := steps_max - number * ROUND_STEPS) > 0:
        number += 1
        folder = base / f"{seed}-{number}"
        folder.mkdir()
        with (folder / "walk.log").open("w", buffering=1) as log:
            report = Report(log)
            try:
                walk_round(folder, report, end_s, steps_left, kernel, counts)
            except (Violation, WaitTimeoutError) as error:
                report.log(f"VIOLATION {error}")
                violations.append(f"{folder}: {error}")
                print(violations[-1][:400], flush=True)
            else:
                shutil.rmtree(folder)
        counts += report.counts
    return counts, violations


def shortfall(counts, seconds, steps):
    # A step that does not apply to the array's state is not counted.
    least = STEPS_PER_MINUTE * seconds / 60 if steps is None else steps / 4
    wanted = {"steps": least, "writes": 1, "reads": 1}
    if seconds >= EVERY_STEP_S:
        wanted |= {"stalls": 1} | {f"step {step.__name__}": 1 for step in WEIGHTS}
    return [what for what, least in wanted.items() if counts[what] < least]


def main():
    given = arguments()
    base = backend.make_folder(given, "copies-")
    given.clusters = given.clusters or (1 if given.kernel else 4)
    length = f"{given.seconds:g} s" if given.steps is None else f"{given.steps} steps"
    print(f"seed {given.seed}, {length}, logs in {base}", flush=True)
    for step in list(WEIGHTS):
        if step.__name__ in given.without or step.__name__ not in given.only:
            del WEIGHTS[step]
    os.environ["MDCLUSTER_WALK_PLANT"] = given.plant
    if given.steps is None:
        bounds = time.monotonic() + given.seconds, math.inf
    else:
        bounds = math.inf, math.ceil(given.steps / given.clusters)
    with ProcessPoolExecutor(given.clusters, multiprocessing.get_context("fork")) as pool:
        seeds = (given.seed + number for number in range(given.clusters))
        results = [
            one.result()
            for one in [pool.submit(walk, base, s, *bounds, given.kernel) for s in seeds]
        ]
    counts = sum((counts for counts, _ in results), Counter())
    print(", ".join(f"{what}: {count}" for what, count in sorted(counts.items())))
    if failed := sum(len(violations) for _, violations in results):
        print(
            f"seed {given.seed}: FAILED on {failed} clusters; their logs and images are in {base}"
        )
        return 1
    shutil.rmtree(base)
    missing = shortfall(counts, quota.effective_s(given.seconds, given.kernel), given.steps)
    print(f"seed {given.seed}: {'VOID: too few ' + ', '.join(missing) if missing else 'passed'}")
    return 2 if missing else 0


if __name__ == "__main__":
    sys.exit(main())
