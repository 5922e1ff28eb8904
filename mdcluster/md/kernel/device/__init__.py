"""The md device of a kernel array, its members, and the state that outlives the daemon."""
