"""The protocol and its decisions. The core does no I/O; start with `node.py`."""
