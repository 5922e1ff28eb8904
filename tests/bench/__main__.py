"""Run the benchmarks with real daemons on loopback and print their results as a table."""

import argparse
import os
import platform
import sys
import tempfile
import time
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

from tests.bench import (
    daemons,
    data,
    embedded,
    forecast,
    growth,
    guests,
    many_arrays,
    scale,
    split,
    two_nodes,
    writer,
)
from tests.bench.figures import Figure, progress, show
from tests.bench.growth_lab import Sizes

KILLS = 50
Part = Callable[[Path, argparse.Namespace], list[Figure]]
PARTS: dict[str, Part] = {
    "takeover3": lambda base, options: writer.takeover(base, 3, options.kills),
    "takeover5": lambda base, options: writer.takeover(base, 5, options.kills),
    "two-nodes": lambda base, _: two_nodes.failover(base),
    "commit3": lambda base, _: writer.commits(base, 3),
    "commit5": lambda base, _: writer.commits(base, 5),
    "keys": lambda base, _: writer.commits_with_keys(base),
    "idle3": lambda base, _: daemons.idle(base, 3),
    "idle5": lambda base, _: daemons.idle(base, 5),
    "arrays": lambda base, options: many_arrays.three_nodes(base, options.arrays),
    "arrays-disk": lambda base, options: many_arrays.with_disk(base, options.arrays),
    "arrays-etcd": lambda base, options: many_arrays.with_etcd(base, options.arrays),
    "forecast": lambda base, options: forecast.costs(base, options.arrays),
    "scale": lambda base, _: scale.by_arrays(base),
    "nodes": lambda base, _: scale.by_nodes(base),
    "growth": lambda base, options: growth.table(base, options.dimension or Sizes._fields),
    "guests": lambda base, _: guests.side_by_side(base),
    "client": lambda base, _: daemons.client(base),
    "split": lambda base, _: split.pause(base),
    "resync": lambda base, _: data.resync(base),
    "nbd": lambda base, _: data.latency(base),
    "embedded": lambda base, _: embedded.against_qemu(base),
}
"""All benchmarks, in the order in which they are printed."""


def main() -> int:
    options = _parse()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # Installed daemons have cached byte code too.
    facts = {
        "date": datetime.now(UTC).date().isoformat(),
        "command": "python -m tests.bench " + " ".join(sys.argv[1:]),
        "machine": f"{os.cpu_count()} CPUs, Linux {platform.release()}, Python "
        f"{platform.python_version()}; files in {options.dir}",
        "load before": _load(),
    }
    figures: list[Figure] = []
    began_s = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="mdc-bench-", dir=options.dir) as folder:
        for name in options.part or PARTS:
            figures += PARTS[name](Path(folder) / name, options)
    progress("")
    facts["load after"] = _load()
    facts["took"] = f"{time.monotonic() - began_s:.0f} s"
    show(figures, facts, as_json=options.json)
    return 0


def _load() -> str:
    return "{:.1f} over 1 min, {:.1f} over 5 min".format(*os.getloadavg())


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.bench", description=__doc__)
    parser.add_argument("--kills", type=int, default=KILLS, help="of a writer (default: 50)")
    parser.add_argument(
        "--part", action="append", choices=list(PARTS), help="only this; may repeat"
    )
    parser.add_argument(
        "--arrays", type=int, default=512, help="in arrays* and forecast (default: 512)"
    )
    parser.add_argument(
        "--dimension", action="append", choices=Sizes._fields, help="of growth; may repeat"
    )
    parser.add_argument("--dir", default=tempfile.gettempdir(), help="where the files are made")
    parser.add_argument("--json", action="store_true", help="one JSON document")
    options = parser.parse_args()
    if min(options.kills, options.arrays) < 1:
        parser.error("--kills and --arrays take a number above 0")
    return options


if __name__ == "__main__":
    sys.exit(main())
