"""Thin wrappers of the Linux interfaces that the kernel driver uses."""
