"""The settings, clusterips, this node's identity and its keys."""
