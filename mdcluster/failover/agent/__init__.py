"""The failover agent, which keeps one `Run` (`run.py`) for each failover on this host.

Start with `agent.py`. `phases.py` has a run's states, `parts.py` puts its parts in their order of
start, and `change.py` changes them while they run. `check.py` tests whether this host could run a
failover.
"""
