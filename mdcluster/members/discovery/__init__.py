"""Finding and identifying this host's disks, without writing to them."""
