"""A check that no name becomes public by accident, since a released name is kept for good.

`intended_names.txt` lists the public names that the next release adds, one a line.
"""

import sys
from pathlib import Path

from tests.released import RELEASES
from tests.released_api import api

LATEST_RELEASE = Path(__file__).parents[1] / "fixtures" / list(RELEASES)[-1]
INTENDED = set(Path(__file__).with_name("intended_names.txt").read_text().split())


def unreleased(package="mdcluster"):
    released = [api.read(LATEST_RELEASE / f"{name}.txt.xz") for name in ("api", "attributes")]
    return _names(api.record(package), api.attributes(package)) - _names(*released)


def _names(*files):
    return {line.partition("(")[0] for lines in files for line in lines}


def main():
    listing, new = "tests/released_api/intended_names.txt", unreleased()
    if unintended := sorted(new - INTENDED):
        print(*unintended, sep="\n", file=sys.stderr)
        sys.exit(
            "These names are new and public. Put new code in a module whose name begins with an "
            f"underscore. If a name belongs where it is, and others need it, add it to {listing}."
        )
    if stale := sorted(INTENDED - new):
        print(*stale, sep="\n", file=sys.stderr)
        sys.exit(f"These names are released or gone. Remove them from {listing}.")


if __name__ == "__main__":
    main()
