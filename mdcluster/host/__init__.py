"""This host's block devices, mounts, files and processes. No module here knows the cluster."""
