"""The tests. They and their child processes run without the names of earlier releases."""

import os

os.environ.setdefault("MDCLUSTER_COMPAT", "off")
