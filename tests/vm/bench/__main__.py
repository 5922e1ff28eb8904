"""Run the benchmarks in virtual machines and print their results as a table."""

import argparse
import platform
import signal
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, redirect_stdout
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from itertools import islice
from pathlib import Path
from types import FrameType

from tests.bench.figures import Figure, show
from tests.bench.figures import progress as on_terminal
from tests.vm.bench import (
    arrays,
    chunks,
    compare,
    cpu,
    failover,
    fencing,
    follower,
    gate,
    guard,
    idle,
    layers,
    machine,
    many_arrays,
    many_failovers,
    plain_starts,
    planned_move,
    queues,
    sites,
    takeover,
)
from tests.vm.bench.cluster import RunOptions
from tests.vm.bench.rounds import Round, SavedRun, merge_documents, parse
from tests.vm.bench.stacks import CLUSTERED, PLAIN
from tests.vm.lab.kernels import SERIES

ROUNDS = 5
LIMIT_MIN = 120
PEERS = {"all": (PLAIN, CLUSTERED), "plain": (PLAIN,), "none": ()}
Failures = list[str]


@dataclass(frozen=True, slots=True)
class Family:
    """A group of benchmarks that are measured together in their own lab."""

    measure: Callable[[RunOptions], Iterator[Round]]
    table: Callable[[Sequence[Round]], list[Figure]]


FAMILIES = {
    "compare": Family(compare.measure, compare.table),
    "gate": Family(gate.measure, gate.table),
    "guard": Family(guard.measure, guard.table),
    "queues": Family(queues.measure, queues.table),
    "machine": Family(machine.measure, machine.table),
    **{
        f"takeover-{key}": Family(partial(takeover.measure, how), partial(takeover.table, how))
        for key, how in takeover.FENCING.items()
    },
    **{
        f"sites-{how}": Family(partial(sites.measure, how), partial(sites.table, how))
        for how in sites.TARGETS_S
    },
    "fencing": Family(fencing.measure, fencing.table),
    "services": Family(failover.measure, failover.table),
    "planned-move": Family(planned_move.measure, planned_move.table),
    **{
        f"layers-{how}": Family(partial(layers.measure, how), partial(layers.table, how))
        for how in layers.DISK_KINDS
    },
    "follower": Family(follower.measure, follower.table),
    "moves": Family(follower.measure_moves, follower.moves_table),
    "chunks": Family(chunks.measure, chunks.table),
    "idle": Family(idle.measure, idle.table),
    "arrays": Family(arrays.measure, arrays.table),
    "many-arrays": Family(many_arrays.measure, many_arrays.table),
    "many-failovers": Family(many_failovers.measure, many_failovers.table),
    "plain-starts": Family(plain_starts.measure, plain_starts.table),
    "cpu-watchdog": Family(cpu.measure_with_watchdog, partial(cpu.table, "watchdog")),
    "cpu-reservations": Family(cpu.measure_with_reservations, partial(cpu.table, "reservations")),
}
"""All benchmark families, in the order in which they are printed."""
NAMES = ", ".join([*compare.FIGURES, *FAMILIES])


class TimeLimitError(Exception):
    """The run has exceeded --limit-min."""


def main() -> int:
    """Measure and print the results. Return 1 if any family could not finish its rounds."""
    options = _parse()
    failures: Failures = []
    if options.from_:
        document = merge_documents([parse(path.read_text()) for path in options.from_])
    else:
        with redirect_stdout(sys.stderr):  # Installed clusters print their commands.
            document = _measure_all(options, failures)
    on_terminal("")
    _print(document, as_json=options.json)
    for failure in failures:
        print(failure, file=sys.stderr)
    return 1 if failures else 0


def _measure_all(options: argparse.Namespace, failures: Failures) -> SavedRun:
    began_s = time.monotonic()
    facts = {
        "date": datetime.now(UTC).date().isoformat(),
        "command": "python -m tests.vm.bench " + " ".join(sys.argv[1:]),
        "kernel": f"Debian's {options.kernel}",
        "machine": f"{_cpus()}, Linux {platform.release()}, Python {platform.python_version()}",
    }
    rounds: dict[str, list[Round]] = {}
    run = RunOptions(
        options.kernel, selected_comparisons(options.figure), PEERS[options.peers], _progress
    )
    try:
        with _time_limit(options.limit_min * 60):
            for name in selected_families(options.figure):
                _family(name, run, options.rounds, rounds.setdefault(name, []), failures)
    except TimeLimitError as error:
        failures.append(str(error))
    facts["took"] = f"{time.monotonic() - began_s:.0f} s"
    return SavedRun(facts, {name: found for name, found in rounds.items() if found})


def selected_families(begins: Sequence[str]) -> list[str]:
    """Return the families whose names start with any prefix in `begins`, or all if it is empty."""
    if begins and selected_comparisons(begins):
        begins = [*begins, "compare"]
    return [name for name in FAMILIES if not begins or name.startswith(tuple(begins))]


def selected_comparisons(begins: Sequence[str]) -> list[str]:
    """Return the benchmarks of the family `compare` that the prefixes in `begins` select."""
    whole = not begins or "compare".startswith(tuple(begins))
    return [name for name in compare.FIGURES if whole or name.startswith(tuple(begins))]


def _family(
    name: str, run: RunOptions, wanted: int, found: list[Round], failures: Failures
) -> None:
    """Add each round to `found` at once, so that an error or the time limit does not lose it."""
    source = FAMILIES[name].measure(run)
    _progress(f"{name}: guests boot")
    try:
        for one in islice(source, wanted):
            found.append(one)
            _progress(f"{name}: round {len(found)} of {wanted} done")
    except TimeLimitError as error:
        failures.append(f"{name}: round {len(found) + 1}: {error}")
        raise
    except Exception as error:  # noqa: BLE001 - no error may stop the other families
        traceback.print_exc()
        failures.append(f"{name}: round {len(found) + 1}: {type(error).__name__}: {error}")
    finally:
        source.close()  # type: ignore[attr-defined]  # Closing the generator closes its lab.


@contextmanager
def _time_limit(limit_s: float) -> Iterator[None]:
    """Raise `TimeLimitError` in the main thread if the block runs longer than `limit_s`."""

    def over(_: int, frame: FrameType | None) -> None:
        raise TimeLimitError(f"not done within {limit_s / 60:.0f} min (--limit-min)")

    before = signal.signal(signal.SIGALRM, over)
    signal.setitimer(signal.ITIMER_REAL, limit_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


def _print(document: SavedRun, *, as_json: bool) -> None:
    figures = [
        figure
        for name, family in FAMILIES.items()
        if name in document.rounds
        for figure in family.table(document.rounds[name])
    ]
    if as_json:
        print(document.text(figures))
    else:
        show(figures, document.facts, as_json=False)


def _progress(text: str) -> None:
    """Show progress in one updating line on a terminal, and as timestamped lines in a log."""
    if sys.stderr.isatty():
        on_terminal(text)
    else:
        print(time.strftime("%T"), text, file=sys.stderr, flush=True)


def _cpus() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    names = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return f"{len(names)} x {names[0]}" if names else platform.machine()


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.vm.bench", description=__doc__)
    parser.add_argument("--kernel", default="6.12", choices=list(SERIES))
    parser.add_argument(
        "--figure",
        action="append",
        default=[],
        metavar="NAME",
        help=f"only those that begin so; may repeat: {NAMES}",
    )
    parser.add_argument("--peers", default="all", choices=list(PEERS), help="to compare with")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="of each (default: 5)")
    parser.add_argument(
        "--limit-min", type=int, default=LIMIT_MIN, help="minutes for all of it (default: 120)"
    )
    parser.add_argument("--json", action="store_true", help="all rounds, too, as one document")
    parser.add_argument(
        "--from",
        dest="from_",
        type=Path,
        nargs="+",
        metavar="FILE",
        help="measure nothing: the table of what --json has saved, as if from one run",
    )
    options = parser.parse_args()
    if options.rounds < 1 or options.limit_min < 1:
        parser.error("--rounds and --limit-min take numbers above 0")
    if unknown := [name for name in options.figure if not selected_families([name])]:
        parser.error(f"no figure begins with {unknown[0]!r}: {NAMES}")
    return options


if __name__ == "__main__":
    sys.exit(main())
