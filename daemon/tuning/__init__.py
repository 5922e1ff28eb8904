"""Unsafe settings of a host and its disks, each with a fix that lasts over a reboot."""
