"""The failover verbs turned into changes. This package does no I/O."""
