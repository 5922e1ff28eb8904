"""The failover verbs: check the candidates, commit the change, and wait for its result."""
