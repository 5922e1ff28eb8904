"""Reports built from the core's state: status, detail, health and dry runs."""
