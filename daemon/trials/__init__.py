"""The background checks that give this node's facts for the forecast.

`finder.py` owns the checks, and combines their latest results into one `NodeFacts`. `members.py`
checks the member disks. `host.py` checks the journal, the driver and the directory for the failover
agent's orders, and uses `cable.py` to find out what one pulled cable would cut off. Each check
repeats in its own task (`periodic.py`).

`handlers/forecast/` starts the checks that are due, and shares the facts with the other nodes. The
forecast itself is in `core/rules/forecast/`, and its wording in `status/forecast/`.
"""
