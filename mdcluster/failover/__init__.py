"""Carrying out failovers on this host.

The *agent* starts, watches and stops a failover's services. It is a process of its own
(`daemon/failover_agent.py`), so that it can pause the services even if the daemon hangs or is gone.

* `agent/` decides what to do next for each failover. Start reading there.
* `parts/` and `guests/` are the services: layers, mounts, addresses, units and virtual machines.
* `host/` gives access to systemd, cgroups, the network and child processes.
* `model/` has the records and checks that the agent and the daemon share.

The decisions are in the core: `core/writer/failover/` chooses each owner, and
`core/local/services.py` gives this node's orders. `handlers/failover/` passes those orders to the
agent, and answers the commands. `status/failover/` describes the result.
"""
