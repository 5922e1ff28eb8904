"""The forecast (`core/rules/_forecast/`) in words and tables. This package does no I/O."""
