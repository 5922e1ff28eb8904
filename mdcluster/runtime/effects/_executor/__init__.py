"""The parts of `Executor`. Each lists its effects in `handlers`, and owns the state for them."""
