"""Text output of the daemon's replies."""
