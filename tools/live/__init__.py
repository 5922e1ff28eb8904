"""The long-running `mdcadm` commands: `--watch`, `--events` and `--monitor`."""
