"""Run the simulator on many seeds, or replay one seed with a log of its events.

    python -m tests.sim.run --seeds 1000 [--first 1|random] [--jobs 2]
                            [--witness|--sites|--failover|--guests] [--held]
    python -m tests.sim.run --replay SEED [--everything]

The report shows the simulated time, the speed and the counts of faults and commands. The run fails
if a count is below its minimum, or an excuse above its cap. To check determinism, a sample of the
seeds runs again with another value of PYTHONHASHSEED, and the traces are compared.
"""

from __future__ import annotations

import argparse
import gc
import itertools
import os
import random
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial

from tests.sim import (
    apply_worlds,
    bystanders,
    excuses,
    failover,
    gate_worlds,
    held_levels,
    hiccups,
    migration,
    shutdown_worlds,
    site_worlds,
    witness_worlds,
)
from tests.sim.cores import node_core
from tests.sim.minimum_counts import MINIMUM_COUNTS
from tests.sim.replay_log import ReplayLog
from tests.sim.swarm import random_config, run_seed
from tests.sim.trace import Trace
from tests.sim.witness_worlds import SEED_MODULUS, witness_config

DETERMINISM_SAMPLE_SEEDS = 8
DETERMINISM_STEP_MIN = 20
"""A compared seed costs as much as three others, so a short run compares fewer."""
HASH_SEEDS = ("1", "4711")
SEEDS_PER_TASK = 10
PROGRESS_SEEDS = 500
ALL_MINIMUMS_SEEDS = 1000
JUDGED_COUNT_MIN = 10
"""A run of fewer than `ALL_MINIMUMS_SEEDS` is not judged on events that it needs less often."""


@dataclass(slots=True)
class Result:
    seed: int
    violation: str
    simulated_us: int
    event_counts: Counter[str] = field(default_factory=Counter)
    digest: str = ""  # of the trace, if the seed was traced


def config_for_seed(seed):
    return replace(config_without_hold(seed), hold=hold_of(seed))


def hold_of(seed):
    """Return the seed's held feature level, if any. The cases are those of the function below."""
    if seed % SEED_MODULUS == 0:
        return held_levels.draw(seed)
    if any(seed % x.SEED_MODULUS == 0 for x in (hiccups, site_worlds, gate_worlds)):
        return held_levels.draw(seed, may_restart=False)
    if has_guests(seed) and bystanders.is_calm(seed):
        return None
    if has_failovers(seed):
        return failover.hold_of(seed)
    is_scripted = any(seed % x.SEED_MODULUS == 0 for x in (shutdown_worlds, apply_worlds))
    if seed % apply_worlds.SEED_MODULUS == 0 and apply_worlds.needs_disk_errors(seed):
        return None
    return held_levels.draw(seed, may_restart=not is_scripted)


def config_without_hold(seed):
    if seed % SEED_MODULUS == 0:
        return witness_config(seed)
    if seed % hiccups.SEED_MODULUS == 0:
        return hiccups.hiccup_config(seed)
    if seed % site_worlds.SEED_MODULUS == 0:
        return site_worlds.site_config(seed)
    if seed % gate_worlds.SEED_MODULUS == 0:
        return gate_worlds.error_gate_config(seed)
    if has_guests(seed):
        is_calm = bystanders.is_calm(seed)
        return bystanders.bystander_config(seed) if is_calm else migration.guest_config(seed)
    if has_failovers(seed):
        return failover.failover_config(seed)
    if seed % shutdown_worlds.SEED_MODULUS == 0:
        return shutdown_worlds.shutdown_config()
    if seed % apply_worlds.SEED_MODULUS == 0:
        return apply_worlds.apply_config(seed)
    return random_config(seed)


def has_failovers(seed):
    earlier = (witness_worlds, hiccups, site_worlds, gate_worlds)
    return seed % failover.SEED_MODULUS == 0 and all(seed % one.SEED_MODULUS for one in earlier)


def has_guests(seed):
    return has_failovers(seed) and migration.has_guests(seed)


def run_one(seed: int, make_config=config_for_seed, trace: Trace | None = None) -> Result:
    try:
        world, violation = run_seed(seed, trace.core if trace else node_core, make_config(seed))
    except Exception as error:  # noqa: BLE001 - report the seed; a replay shows the traceback
        return Result(seed, f"the simulator raised {error!r}", 0)
    load = Counter(world.event_counts)
    load["witness worlds"] = int(seed % SEED_MODULUS == 0)
    load["failover worlds"] = int(has_failovers(seed))
    load["guest worlds"] = int(has_guests(seed))
    load["seeds"] = 1
    load["events"] = world.events
    load["messages"] = world.network.sent
    load["messages lost"] = world.network.lost
    load["elections"] = len(world.check.gate_terms)
    load["commits"] = len(world.check.seen)
    load["voter sets"] = len(world.check.cluster_history)
    load["members failed"] = load["seen_member_failed"]
    return Result(seed, violation, world.now_us, load, trace.digest if trace else "")


def spare_the_collector() -> None:
    """By default, garbage collection takes a fifth of the run time. Workers must call this too."""
    gc.freeze()
    gc.set_threshold(100_000)


def _run_in_batch(sample: list[int], seed: int) -> Result:
    return run_one(seed, trace=Trace() if seed in sample else None)


def run_all(seeds: list[int], jobs: int, sample: list[int]) -> Iterable[Result]:
    """Yield the results in the order of `seeds`, using `jobs` processes. `sample` is traced."""
    os.environ["PYTHONHASHSEED"] = HASH_SEEDS[0]  # The workers are new interpreters.
    with ProcessPoolExecutor(jobs, initializer=spare_the_collector) as pool:
        yield from pool.map(partial(_run_in_batch, sample), seeds, chunksize=SEEDS_PER_TASK)


def trace_of(seed: int, replay_log: ReplayLog | None = None) -> str:
    trace = Trace()
    run_seed(seed, trace.core, config_for_seed(seed), replay_log=replay_log)
    return trace.digest


def traces_in_new_process(seeds: list[int], hash_seed: str) -> list[str]:
    command = [sys.executable, "-m", "tests.sim.run", "--traces", ",".join(map(str, seeds))]
    env = {**os.environ, "PYTHONHASHSEED": hash_seed}
    return subprocess.check_output(command, env=env, text=True).split()


def counts_below_minimum(load: Counter[str], seeds: int) -> list[str]:
    """Describe each event count whose average per seed is below its minimum."""
    judged_min = JUDGED_COUNT_MIN if seeds < ALL_MINIMUMS_SEEDS else 0
    wanted = witness_worlds.MINIMUM_COUNTS if load["witness worlds"] == seeds else MINIMUM_COUNTS
    if load["held worlds"] == seeds:
        wanted = held_levels.MINIMUM_COUNTS
    elif load["site worlds"] == seeds:
        wanted = site_worlds.MINIMUM_COUNTS
    elif load["guest worlds"] == seeds:
        wanted = migration.MINIMUM_COUNTS
    elif load["failover worlds"] == seeds:
        wanted = failover.MINIMUM_COUNTS | migration.MINIMUM_COUNTS
    else:
        seeds -= load["site worlds"]  # runs with two sites issue no random commands
    return [
        f"{name}: {load[name] / seeds:.3f} a seed, expected {least}"
        for name, least in wanted.items()
        if load[name] < least * seeds and least * seeds >= judged_min
    ]


def report(results: list[Result], real_s: float) -> Counter[str]:
    load: Counter[str] = Counter()
    for result in results:
        load.update(result.event_counts)
    simulated_s = sum(result.simulated_us for result in results) / 1e6
    print(
        f"{len(results)} seeds, {simulated_s / 3600:.2f} simulated hours in {real_s:.1f} s: "
        f"{simulated_s / real_s:.0f} times real time"
    )
    return load


def first_seed(text: str) -> int:
    return random.randrange(1, 10**9) if text == "random" else int(text)


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--first", type=first_seed, default=1, help="a number, or 'random'")
    parser.add_argument("--jobs", type=int, default=min(2, os.cpu_count() or 1))
    parser.add_argument("--witness", action="store_true", help="only worlds with a witness")
    parser.add_argument("--sites", action="store_true", help="only worlds with two sites")
    parser.add_argument("--failover", action="store_true", help="only worlds with failovers")
    parser.add_argument("--guests", action="store_true", help="only worlds with guests")
    parser.add_argument("--held", action="store_true", help="only seeds that hold a feature level")
    parser.add_argument("--no-floors", action="store_true", help="too few seeds to judge the load")
    parser.add_argument("--replay", type=int)
    parser.add_argument("--everything", action="store_true", help="heartbeats and ticks, too")
    parser.add_argument("--traces", metavar="SEED,...", help="print the trace hash of each")
    args = parser.parse_args(argv)
    spare_the_collector()
    if args.traces:
        for text in args.traces.split(","):
            print(trace_of(int(text)))
        return 0
    if args.replay is not None:
        return replay(args.replay, everything=args.everything)
    step = SEED_MODULUS if args.witness else site_worlds.SEED_MODULUS if args.sites else 1
    seeds = (step * n for n in itertools.count(args.first))
    if args.sites:
        seeds = (seed for seed in seeds if seed % SEED_MODULUS and seed % hiccups.SEED_MODULUS)
    if args.failover:
        seeds = filter(has_failovers, seeds)
    if args.guests:
        seeds = filter(has_guests, seeds)
    if args.held:
        seeds = filter(hold_of, seeds)
    chosen = list(itertools.islice(seeds, args.seeds))
    print(f"seeds {chosen[0]} to {chosen[-1]}", flush=True)
    return run_batch(chosen, args.jobs, floors=not args.no_floors)


def replay(seed: int, *, everything: bool) -> int:
    words = ReplayLog(sys.stdout, everything=everything)
    _, violation = run_seed(seed, node_core, config_for_seed(seed), replay_log=words)
    print(f"seed {seed}: {violation or 'no violation'}")
    return 1 if violation else 0


def run_batch(seeds: list[int], jobs: int, *, floors: bool) -> int:
    began_s = time.monotonic()
    results = []
    step = max(DETERMINISM_STEP_MIN, len(seeds) // DETERMINISM_SAMPLE_SEEDS)
    sample = seeds[::step][:DETERMINISM_SAMPLE_SEEDS]
    for result in run_all(seeds, jobs, sample):
        results.append(result)
        if result.violation:
            print(f"seed {result.seed}: {result.violation}", flush=True)
            print(f"  replay: make test SUITE=sim REPLAY={result.seed}", flush=True)
        if len(results) % PROGRESS_SEEDS == 0:
            print(f"{len(results)} of {len(seeds)} seeds done", flush=True)
    load = report(results, time.monotonic() - began_s)
    low = counts_below_minimum(load, len(results)) if floors else []
    for name, count in sorted(load.items()) if floors else ():
        if not name.startswith(("seen_", "excused")):
            print(f"  {name:36} {count:>10}")
    print(excuses.table(excuses.OF_INVARIANTS, load))
    for text in (too_many := excuses.over_their_caps(load)):
        print(f"FAILED, {text}")
    if low:
        print("VOID, the load was too low: " + "; ".join(low))
    again = dict(zip(sample, traces_in_new_process(sample, HASH_SEEDS[1]), strict=True))
    forks = [one.seed for one in results if again.get(one.seed, "") != one.digest]
    if forks:
        print(f"NOT DETERMINISTIC: seeds {forks} ran differently the second time")
    bad = sum(1 for result in results if result.violation)
    print(f"{bad} violations, {len(sample)} seeds run twice, {len(forks)} differed")
    return 1 if bad or forks or low or too_many else 0


if __name__ == "__main__":
    sys.exit(main())
