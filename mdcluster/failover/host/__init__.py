"""The agent's access to the host: systemd, cgroups, the network, LVM and child processes."""
