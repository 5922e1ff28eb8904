"""Periodic checks of this host, whose results go to the core or into the health reports."""
