"""The formats on a member: md's superblock and bitmap, the cluster area and its commit rings."""
