"""The election of the writer, and the state that a voter must not forget."""
