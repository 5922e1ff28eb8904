"""The copy walk: disks are damaged and misused, and no block may lose its last good copy."""
