"""The journal in the state directory, which keeps this node's term, vote and entries."""
