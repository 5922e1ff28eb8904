"""The parts of the core that run on the writer only."""
