"""The background checks that give this node's facts for the forecast."""
