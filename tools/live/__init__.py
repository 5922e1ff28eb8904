"""The `mdcadm` commands that follow the cluster: `--watch` and `--events`."""
