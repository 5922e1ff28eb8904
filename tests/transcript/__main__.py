"""Print how two commits differ in the transcript. Both must be 0.9 or newer."""

import argparse
import sys
import tempfile
from pathlib import Path

from tests.transcript.comparison import differences, record

parser = argparse.ArgumentParser(prog="python -m tests.transcript", description=__doc__)
parser.add_argument("old", help="a commit")
parser.add_argument("new", nargs="?", help="a commit; by default, the working tree")
args = parser.parse_args()
with tempfile.TemporaryDirectory() as base:
    found = list(differences(*record(Path(base), args.old, args.new)))
print("\n".join(found) or "no differences")
sys.exit(bool(found))
