"""Queries of this host that several layers share. None of them knows the cluster."""
