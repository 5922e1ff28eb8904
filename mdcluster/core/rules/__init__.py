"""Pure functions that compute a new state, or a refusal, from a state and a change."""
