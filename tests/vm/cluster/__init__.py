"""Harnesses that run real daemons with the kernel driver in the lab's guests."""
