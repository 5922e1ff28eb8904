"""Access to the shared disks: finding members, verifying their identity and writing metadata."""
