"""Plot the longest write against the number of arrays, from `--figure many-arrays --json`."""

import argparse
from pathlib import Path
from statistics import median

import matplotlib as mpl
from matplotlib.figure import Figure

from tests.vm.bench.many_arrays import COUNTS, LONGEST_WRITES
from tests.vm.bench.rounds import numbers, parse


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.vm.bench.plot", description=__doc__)
    parser.add_argument("rounds", type=argparse.FileType(), help="the JSON file; - for stdin")
    parser.add_argument("output", type=Path, help="an .svg or .png file")
    options = parser.parse_args()
    rounds = parse(options.rounds.read()).rounds["many-arrays"]
    figure = Figure(figsize=(7, 4), layout="constrained")
    axes = figure.subplots()
    for key, event in LONGEST_WRITES.items():
        longest_s = [median(numbers(rounds, f"{count}/{key}")) for count in COUNTS]
        axes.plot(COUNTS, longest_s, marker="o", label=event, clip_on=False)
    axes.set(xlabel="arrays, on two hosts", ylabel="longest write (s)", xticks=COUNTS)
    axes.set_ylim(0, 1.3 * axes.get_ylim()[1])
    axes.legend(frameon=False, loc="upper left")
    axes.spines[["top", "right"]].set_visible(False)
    with mpl.rc_context({"svg.hashsalt": "mdcluster", "svg.fonttype": "none"}):
        figure.savefig(options.output, metadata={"Date": None})


if __name__ == "__main__":
    main()
