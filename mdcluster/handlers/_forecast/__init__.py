"""The nodes' exchange of facts, and the uses of the forecast in a daemon."""
