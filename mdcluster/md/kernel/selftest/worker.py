"""The process in which a daemon runs the self-test. Its argument is the state directory.
Without one, it only removes the devices of killed tests.

It prints the first check that did not pass, if any. The test needs a process of its own, because
its threads can sleep on a trial array for ever.
"""

import logging
import sys
from pathlib import Path

from mdcluster.md.kernel.selftest.checks import clean_up, passed, record_verdict, self_test


def main(state_dir: Path) -> int:
    logging.disable()  # The self-test would log the errors that it injects.
    outcomes = list(self_test())
    try:
        record_verdict(state_dir, outcomes)
    except OSError as error:
        print(f"the self-test's verdict cannot be stored: {error}", file=sys.stderr)
    if failed := [one for one in outcomes if not one.passed]:
        print(f"{failed[0].check}: {failed[0].detail}", flush=True)
    return 0 if passed(outcomes) else 1


if __name__ == "__main__":
    if sys.argv[1:]:
        sys.exit(main(Path(sys.argv[1])))
    clean_up()
