"""The writer's part of failover: the choice of each group's owner, and of when the group moves.

The source calls a failover a *group*. Start with `reconciler.py`, which reads the nodes' reports
and proposes each group's next step. It has three helpers:

* `placement.py` activates a group's arrays on one node, and deactivates them.
* `storage_watch.py` probes which nodes reach a full copy of the data.
* `failed_starts.py` decides whether a failed start counts against its node.

`core/model/_failover.py` defines the records. The pure rules are in `core/rules/`: `_failover.py`
(commands, and the ranking of nodes), `_failover_policy.py` (retries and failed moves),
`_failover_guests.py` and `_migration.py`. On each node, `core/local/_services.py` turns the
committed record into orders for the agent in `daemon/_failover/`. The commands and reports are in
the `_failover/` packages of `requests/`, `handlers/` and `status/`.
"""
