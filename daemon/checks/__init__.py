"""Checks of a node's configuration and host, for `--check`, `--doctor` and `--report`."""
