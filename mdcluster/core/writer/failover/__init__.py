"""The writer's part of failover: the choice of each group's owner, and of when the group moves.

The source calls a failover a *group*. Start with `reconciler.py`, which reads the nodes' reports
and proposes each group's next step. It has three helpers:

* `placement.py` activates a group's arrays on one node, and deactivates them.
* `storage_watch.py` probes which nodes reach a full copy of the data.
* `failed_starts.py` decides whether a failed start counts against its node.

`core/model/failover.py` defines the records, and `core/rules/failover/` has the pure rules. On each
node, `core/local/services.py` turns the committed record into orders for the agent
(`mdcluster/failover/`). The commands are in `handlers/failover/`, and the reports in
`status/failover/`.
"""
