"""Compare forecasts with simulated losses, or replay one seed.

python -m tests.sim.forecasts --seeds 1000 [--first 1|random] [--jobs 2]
python -m tests.sim.forecasts --replay SEED
"""

import argparse
import gc
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor

from tests.sim.forecasts.judging import failures, judge, score, summary
from tests.sim.forecasts.trial import run_trial
from tests.sim.replay_log import ReplayLog
from tests.sim.run import PROGRESS_SEEDS, first_seed


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--first", type=first_seed, default=1, help="a number, or 'random'")
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--replay", type=int)
    args = parser.parse_args()
    gc.freeze()
    gc.set_threshold(100_000)
    if args.replay is not None:
        trial = run_trial(args.replay, ReplayLog(sys.stdout))
        print(trial, *judge(trial).errors, sep="\n")
        return 0
    seeds, counts = range(args.first, args.first + args.seeds), Counter()
    print(f"seeds {seeds[0]} to {seeds[-1]}", flush=True)
    with ProcessPoolExecutor(args.jobs) as pool:
        for seed, result in zip(seeds, pool.map(score, seeds, chunksize=10), strict=True):
            counts.update(result.counts)
            for error in result.errors:
                print(f"seed {seed}: {error}", flush=True)
            if counts["seeds"] % PROGRESS_SEEDS == 0 and seed != seeds[-1]:
                print(summary(counts), flush=True)
    for name, count in sorted(counts.items()):
        print(f"  {name:44} {count:>6}")
    print(summary(counts))
    print("\n".join(reasons := failures(counts)) or "passed")
    return 1 if reasons else 0


if __name__ == "__main__":
    sys.exit(main())
