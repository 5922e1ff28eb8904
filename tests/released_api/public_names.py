"""A check that no name becomes public by accident, since a released name is kept for good."""

import sys
from pathlib import Path

from tests.released import RELEASES
from tests.released_api import api

LATEST_RELEASE = Path(__file__).parents[1] / "fixtures" / list(RELEASES)[-1]
INTENDED = set()
"""The public names that the next release adds."""


def unintended(package="mdcluster"):
    released = [api.read(LATEST_RELEASE / f"{name}.txt.xz") for name in ("api", "attributes")]
    present = _names(api.record(package), api.attributes(package))
    return sorted(present - _names(*released) - INTENDED)


def _names(*files):
    return {line.partition("(")[0] for lines in files for line in lines}


if __name__ == "__main__" and (found := unintended()):
    print(*found, sep="\n", file=sys.stderr)
    sys.exit(
        "These names are new and public. Begin each name, or its module's, with an underscore. "
        "If programs need it, add it to INTENDED in tests/released_api/public_names.py."
    )
