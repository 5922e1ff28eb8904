"""Compare forecasts with simulated losses, or replay one seed.

python -m tests.sim.forecasts --seeds 1000 [--first 1|random] [--jobs 2]
python -m tests.sim.forecasts --replay SEED
"""

import argparse
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor

from tests.sim import excuses
from tests.sim.forecasts.judging import failures, judge, score, summary
from tests.sim.forecasts.trial import run_trial
from tests.sim.replay_log import ReplayLog
from tests.sim.run import PROGRESS_SEEDS, first_seed, spare_the_collector


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--first", type=first_seed, default=1, help="a number, or 'random'")
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--replay", type=int)
    args = parser.parse_args()
    spare_the_collector()
    if args.replay is not None:
        trial = run_trial(args.replay, ReplayLog(sys.stdout))
        print(trial, *judge(trial).errors, sep="\n")
        return 0
    seeds, counts = range(args.first, args.first + args.seeds), Counter()
    print(f"seeds {seeds[0]} to {seeds[-1]}", flush=True)
    with ProcessPoolExecutor(args.jobs, initializer=spare_the_collector) as pool:
        for seed, result in zip(seeds, pool.map(score, seeds, chunksize=10), strict=True):
            counts.update(result.counts)
            for error in result.errors:
                print(f"seed {seed}: {error}", flush=True)
            if counts["seeds"] % PROGRESS_SEEDS == 0 and seed != seeds[-1]:
                print(summary(counts), flush=True)
    for name, count in sorted(counts.items()):
        if not name.startswith("excused"):
            print(f"  {name:44} {count:>6}")
    print(excuses.table(excuses.OF_FORECASTS, counts))
    print(summary(counts))
    print("\n".join(reasons := failures(counts)) or "passed")
    return 1 if reasons else 0


if __name__ == "__main__":
    sys.exit(main())
