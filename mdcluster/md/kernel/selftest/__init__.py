"""Trials of this host's kernel, for `mdclusterd --self-test` and for the forecast."""
