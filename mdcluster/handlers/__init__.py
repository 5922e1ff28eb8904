"""The daemon's handlers of control requests."""
