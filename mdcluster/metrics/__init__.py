"""Prometheus metrics; imported only if `[metrics] listen` is set."""
