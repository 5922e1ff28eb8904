"""Tests that run inside a guest. `tests/vm/test_kernel_port.py` starts most of them."""
