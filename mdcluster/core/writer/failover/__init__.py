"""The writer's part of failover: the choice of each owner, and of the time to move.

Start with `reconciler.py`, which reads the nodes' reports and proposes each failover's next step.
It has three helpers:

* `placement.py` activates a failover's arrays on one node, and deactivates them.
* `storage_watch.py` probes which nodes reach a full copy of the data.
* `failed_starts.py` decides whether a failed start counts against its node.

`core/model/failover.py` defines the records, and `core/rules/failover/` has the pure rules. On each
node, `core/local/services.py` turns the committed record into orders for the agent
(`mdcluster/failover/`). The commands are in `handlers/failover/`, and the reports in
`status/failover/`.
"""
