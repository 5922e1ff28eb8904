"""The parts of the core that run on every node, for its own arrays."""
