"""`mdclusterd` without error gates, as the control of tests and benchmarks."""

import sys
from dataclasses import replace
from functools import partial

from mdcluster.daemon import main, startup
from mdcluster.md import open as md_open
from tests.vm.cluster.daemon import trust_the_labs_storage

if __name__ == "__main__":
    trust_the_labs_storage()
    md_open.ErrorGates = partial(md_open.ErrorGates, enabled=False)
    startup.open_driver = lambda *args: replace(md_open.open_driver(*args), has_error_gates=False)
    sys.exit(main.main())
