"""Run every pair of a state and an event. Exit code 0: passed; 1: a violation; 2: incomplete."""

import argparse
import json
import math
import multiprocessing
import os
import random
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path

from tests.walk import backend
from tests.walk.copies import planted
from tests.walk.pairs import plan
from tests.walk.pairs.events import EVENTS, WITHOUT_EVENT
from tests.walk.pairs.play import Verdict, play
from tests.walk.pairs.rig import HoldingRig
from tests.walk.pairs.scene import NotHeldError
from tests.walk.pairs.states import STATES
from tests.walk.report import Report, Violation

PROGRAM = "python -m tests.walk.pairs"
CASES_PER_CLUSTER = 40
TRIES_TO_HOLD = 3
STOP_SIGNALS = signal.SIGINT, signal.SIGTERM
GOOD = Verdict.PASSED, Verdict.REFUSED


def arguments():
    parser = argparse.ArgumentParser(prog=PROGRAM, description=__doc__)
    add = parser.add_argument
    add("--seed", type=int, help="rotates the layouts (default: that of --results, or random)")
    for option, names in ("states", STATES), ("events", EVENTS), ("layouts", plan.LAYOUTS):
        add(f"--{option}", nargs="+", choices=names, default=list(names), metavar="NAME")
    add("--every-layout", action="store_true", help="run each pair on all layouts, not on one")
    add("--sample", type=int, metavar="N", help="run only N of the pairs")
    add("--skip", type=int, default=0, metavar="N", help="leave out the first N pairs")
    add("--triples", type=int, default=0, metavar="N", help="also run N random triples")
    add("--case", nargs="+", type=plan.Case.parse, metavar="STATE+EVENT@LAYOUT")
    add("--results", type=Path, metavar="FILE", help="add verdicts here; skip what has passed")
    add("--seconds", type=float, default=math.inf, help="begin no case after this time")
    add("--clusters", type=int, help="how many run side by side (3 a CPU; guests: 1)")
    add("--plant", choices=planted.NAMES, default="", help="remove this rule")
    add("--list", action="store_true", help="print the names, and the cases that cannot occur")
    backend.add_options(parser)
    return parser.parse_args()


def print_lists():
    for title, names in ("states", STATES), ("events", EVENTS), ("layouts", plan.LAYOUTS):
        print(f"{title}: {' '.join(names)}\n")
    for some, others, reason in plan.IMPOSSIBLE:
        print(f"no {', '.join(sorted(some))} with {', '.join(sorted(others))}: {reason}")
    for verb, reason in WITHOUT_EVENT.items():
        print(f"no event for {verb}: {reason}")


def choose_cases(given):
    """Return the cases in random order, so that a part of a pass is a fair sample."""
    driver = "kernel" if given.kernel else "embedded"
    chosen = given.states, given.events, given.layouts
    pairs = list(plan.pairs(given.seed, driver, *chosen, every_layout=given.every_layout))
    random.Random(given.seed).shuffle(pairs)
    part = pairs[given.skip :][: given.sample]
    return [*part, *plan.triples(given.seed, driver, pairs, given.triples)]


def options_of(given):
    """Return the options that, together with a case, decide its verdict."""
    names = "seed", "kernel", "plant"
    return {name: value for name in names if (value := getattr(given, name)) not in ("", None)}


def read_results(path):
    return list(map(json.loads, path.read_text().splitlines())) if path and path.exists() else []


def read_verdicts(given):
    rows = (row for row in read_results(given.results) if row["options"] == options_of(given))
    return {row["case"]: row["verdict"] for row in rows}


class Player:
    """Plays cases on one cluster, and takes a new one after a case that did not end well."""

    def __init__(self, base, kernel, seed):
        self._base, self._kernel, self._seed = base, kernel, seed
        self._stack, self._rig, self._folder, self._played = ExitStack(), None, None, 0

    def close(self):
        self._stack.close()
        if self._rig:
            self._rig = None
            shutil.rmtree(self._folder)

    def _start_cluster(self):
        self.close()
        self._folder, self._played = Path(tempfile.mkdtemp(prefix="", dir=self._base)), 0
        log = self._stack.enter_context((self._folder / "walk.log").open("w", buffering=1))
        self._rig = self._stack.enter_context(HoldingRig(self._folder, Report(log), self._kernel))

    def play(self, case):
        """Return the verdict, and what was seen."""
        try:
            if not self._rig or self._played == CASES_PER_CLUSTER:
                self._start_cluster()
            self._played += 1
            return play(self._rig, case, self._seed), ""
        except NotHeldError as error:
            self.close()
            return Verdict.NOT_HELD, f"it is not true that {error}"
        except Exception as error:  # noqa: BLE001 - one broken case must not end the pass
            text = str(error) if isinstance(error, Violation) else traceback.format_exc(-4)
            if self._rig:
                self._rig.report.violation(f"{text}\n{self._rig.admin.lookup(self._rig)}")
            self._rig = None
            self.close()
            return Verdict.FAILED, f"{text[:1000]}\n  logs and images: {self._folder}"


def work(given, player, cases, taken):
    """Play the cases that no other process has `taken`."""
    end_s, options = time.monotonic() + given.seconds, options_of(given)
    again = " ".join([PROGRAM, *(f"--{name} {value}" for name, value in options.items())])
    with closing(player):
        while (began_s := time.monotonic()) < end_s:
            with taken.get_lock():
                if taken.value == len(cases):
                    return
                case = cases[taken.value]
                taken.value += 1
            is_pair = len(case.steps) == 2
            for _ in range(TRIES_TO_HOLD if is_pair else 1):
                verdict, text = player.play(case)
                if verdict is not Verdict.NOT_HELD:
                    break
            if verdict is Verdict.FAILED or (is_pair and verdict is Verdict.NOT_HELD):
                print(f"{verdict.upper()} {case}: {text}\n  {again} --case {case}", flush=True)
            row = {"case": str(case), "verdict": verdict, "text": text, "options": options}
            with given.results.open("a") as file:
                file.write(json.dumps(row | {"s": round(time.monotonic() - began_s, 1)}) + "\n")


def stop(*_):
    """Exit, and let no second signal interrupt the stopping of the daemons."""
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    sys.exit(2)


def run_side_by_side(given, player, cases):
    for number in STOP_SIGNALS:
        signal.signal(number, stop)
    context = multiprocessing.get_context("fork")
    count = given.clusters or (1 if given.kernel else 3 * len(os.sched_getaffinity(0)))
    args = given, player, cases, context.Value("i")
    workers = [context.Process(target=work, args=args, daemon=True) for _ in cases[:count]]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()


def shortfall(verdicts):
    """Return what a run lacks. Two states of a random triple may exclude each other."""
    pairs = {case: verdict for case, verdict in verdicts.items() if len(case.steps) == 2}
    missing = [f"{case} was not held" for case, x in pairs.items() if x == Verdict.NOT_HELD]
    if None in verdicts.values():
        missing.append("some cases have not run")
    elif not set(GOOD) & set(verdicts.values()):
        missing.append("no case has passed")
    refusals = {case.steps for case, x in pairs.items() if x == Verdict.REFUSED}
    idle = (name for name in EVENTS if all((state, name) in refusals for state in STATES))
    return missing + [f"{name} was refused in every state" for name in idle]


def main():
    given = arguments()
    if given.list:
        return print_lists()
    if given.seed is None:
        earlier = read_results(given.results)
        given.seed = earlier[-1]["options"]["seed"] if earlier else random.randrange(10**8)
    os.environ["MDCLUSTER_WALK_PLANT"] = given.plant
    base = backend.make_folder(given, "pairs-")
    given.results = given.results or base / "results.jsonl"
    cases, known = given.case or choose_cases(given), read_verdicts(given)
    left = [case for case in cases if known.get(str(case)) not in GOOD]
    left.sort(key=lambda case: str(case) in known)  # Earlier failures must not use up the time.
    print(f"seed {given.seed}, {len(left)} of {len(cases)} cases, logs in {base}", flush=True)
    run_side_by_side(given, Player(base, given.kernel, given.seed), left)
    known = read_verdicts(given)
    verdicts = {case: known.get(str(case)) for case in cases}
    counts = Counter(verdict or "not run" for verdict in verdicts.values())
    print(", ".join(f"{what}: {count}" for what, count in sorted(counts.items())))
    if counts[Verdict.FAILED]:
        print(f"seed {given.seed}: FAILED; to run the rest again, give --results {given.results}")
        return 1
    shutil.rmtree(base)
    missing = shortfall(verdicts)
    print(f"seed {given.seed}: {'INCOMPLETE: ' + '; '.join(missing) if missing else 'passed'}")
    return 2 if missing else 0


if __name__ == "__main__":
    sys.exit(main())
