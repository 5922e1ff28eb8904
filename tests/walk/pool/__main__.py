"""Run the pool walk. Exit code 0: passed; 1: a violation; 2: void, as no guest was taken over."""

import argparse
import random
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from tests.cluster.support.harness import WaitTimeoutError
from tests.walk.pool import checks, faults, moves, work
from tests.walk.pool.rig import Rig
from tests.walk.report import Report, Violation

STEPS = work.STEPS | moves.STEPS | faults.STEPS


def arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.walk.pool", description=__doc__)
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--seconds", type=float, default=60)
    length.add_argument("--steps", type=int, help="count steps instead of seconds")
    parser.add_argument("--seed", type=int, default=random.randrange(10**8))
    names = [step.__name__ for step in STEPS]
    parser.add_argument("--without", nargs="+", choices=names, default=(), metavar="STEP")
    parser.add_argument("--verbose", action="store_true", help="print every step")
    return parser.parse_args()


def take_step(rig, rng, steps):
    """Draw steps until one is possible."""
    while True:
        (step,) = rng.choices(list(steps), list(steps.values()))
        try:
            step(rig, rng)
        except work.Impossible:
            continue
        checks.check_now(rig)
        rig.report.count(step.__name__)
        return


def run(given, folder, report):
    steps = {step: weight for step, weight in STEPS.items() if step.__name__ not in given.without}
    with Rig(folder, report, candidates="ab" if given.seed % 2 else "abc") as rig:
        work.begin(rig, random.Random(given.seed))
        end_s = time.monotonic() + given.seconds
        while report.counts["steps"] < given.steps if given.steps else time.monotonic() < end_s:
            report.count("steps")
            report.log(f"=== step {report.counts['steps']}")
            take_step(rig, random.Random(f"{given.seed} {report.counts['steps']}"), steps)
        faults.finish(rig)


def main():
    given = arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # SIGTERM must stop the daemons too.
    folder = Path(tempfile.mkdtemp(prefix="pool-"))
    print(f"seed {given.seed}, logs in {folder}", flush=True)
    report = Report((folder / "walk.log").open("w", buffering=1), given.verbose)
    try:
        run(given, folder, report)
        is_void = not report.counts["guests taken over"]
        code, verdict = (2, "VOID: no guest was taken over") if is_void else (0, "passed")
    except (Violation, WaitTimeoutError) as error:
        code, verdict = 1, f"FAILED: {error}"
    except KeyboardInterrupt:
        code, verdict = 2, "VOID: interrupted"
    report.log(verdict)
    print(", ".join(f"{what}: {count}" for what, count in sorted(report.counts.items())))
    print(f"seed {given.seed}: {verdict}")
    if code:
        again = f"python -m tests.walk.pool --seed {given.seed} --steps {report.counts['steps']}"
        again += " ".join([" --without", *given.without]) if given.without else ""
        print(f"logs and images are kept in {folder}; the same choices: {again}")
    else:
        shutil.rmtree(folder)
    return code


if __name__ == "__main__":
    sys.exit(main())
