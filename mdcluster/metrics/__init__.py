"""Prometheus metrics. The daemon imports this package only if `[metrics] listen` is set."""
