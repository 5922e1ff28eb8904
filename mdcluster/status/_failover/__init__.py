"""Reports on failover groups. They read only the cluster entry, so all nodes agree."""
