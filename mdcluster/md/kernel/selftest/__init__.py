"""Trials of this host's kernel, before its first writable array and for the forecast."""
