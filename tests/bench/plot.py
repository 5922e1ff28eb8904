"""Plot cost against the number of arrays and nodes, from `python -m tests.bench --json`."""

import argparse
import json
import re
from pathlib import Path

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from tests.bench.scale import ARRAYS_FOR_NODES, COMMIT, CPU, RSS, TARGETS

TITLES = {
    CPU: "Idle writer (% of a core)",
    RSS: "Largest daemon (MiB)",
    COMMIT: "Commit time (1 array on 3 nodes = 1)",
}


def draw(rows: list[dict], output: Path) -> None:
    figure = Figure(figsize=(10, 5.6), layout="constrained")
    columns = figure.subplots(2, len(TITLES)).T
    for (top, bottom), (what, title) in zip(columns, TITLES.items(), strict=True):
        points = [
            (int(size[1]), int(size[2]), row["value"])
            for row in rows
            if row["what"] == what
            and (size := re.fullmatch(r"(\d+) nodes x (\d+) arrays", row["part"]))
        ]
        by_arrays = sorted((arrays, y) for nodes, arrays, y in points if nodes == 3)
        by_nodes = sorted((nodes, y) for nodes, arrays, y in points if arrays == ARRAYS_FOR_NODES)
        if not by_arrays or not by_nodes:
            raise SystemExit("no figures to draw: run the parts 'scale' and 'nodes' with --json")
        _panel(top, by_arrays, title, "arrays, on 3 nodes", TARGETS[what])
        _panel(bottom, by_nodes, title, f"nodes, with {ARRAYS_FOR_NODES} arrays")
    with mpl.rc_context({"svg.hashsalt": "mdcluster"}):  # A fixed salt makes the SVG reproducible.
        figure.savefig(output, metadata={"Date": None})


def _panel(
    axes: Axes, points: list[tuple[int, float]], title: str, label: str, aim: float = 0
) -> None:
    xs, ys = zip(*points, strict=True)
    axes.plot(xs, ys, marker="o")
    for x, y in points:
        text = f"{y:.0f}" if y >= 10 else f"{y:.1f}"
        axes.annotate(text, (x, y), (0, 7), textcoords="offset points", ha="center")
    if aim:
        axes.axhline(aim, color="grey", linestyle="--", linewidth=1)
        axes.annotate("aim", (xs[0], aim), (0, 3), textcoords="offset points", color="grey")
    axes.set_title(title, fontsize="medium")
    axes.margins(x=0.08)
    axes.set(xlabel=label, xticks=xs, ylim=(0, 1.2 * max(*ys, aim)))
    axes.spines[["top", "right"]].set_visible(False)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.plot", description=__doc__)
    parser.add_argument("figures", type=argparse.FileType(), help="the JSON file; - for stdin")
    parser.add_argument("output", type=Path, help="an .svg or .png file")
    options = parser.parse_args()
    draw(json.load(options.figures)["figures"], options.output)


if __name__ == "__main__":
    main()
