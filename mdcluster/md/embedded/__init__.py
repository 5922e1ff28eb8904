"""The driver that runs md in user space."""
