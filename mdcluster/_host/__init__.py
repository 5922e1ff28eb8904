"""Queries of this host that several layers share, and threads for calls that may hang.

None of these modules knows the cluster.
"""
