"""Pure functions: a state and a change give a new state, or a refusal."""
