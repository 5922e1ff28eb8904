"""The failover verbs: check the candidates, commit the change, and wait for its result.

Start with `commands.py`, which answers each verb and its dry run. `goals.py` decides when a command
has its result.

`configuring.py` runs the checks of `--failover`. `stacks.py` finds the layers and mounts on the
arrays, `candidates.py` asks each candidate whether it could run the services, and `guests.py` has
the guests checked. For a running failover, `live_changes.py` lists the arrays to
activate and the services that would restart.

Before a planned move, `migrations.py` asks whether the guests can migrate live. `arrivals.py` has
the target's answer.

On each node, `link.py` passes the core's orders and these questions to the agent (`failover/`), and
its reports back. `launcher.py` starts the agent, and `replacement.py` replaces it after an upgrade.
`queries.py` has the checks that the daemon runs itself. `pools.py` keeps the guests' bundles in the
guest area, and `conversion.py` brings those that release 0.9 has stored into it.

At a host's shutdown, `evacuation.py` migrates its guests, and `joint_shutdown.py` keeps its vote
for the hosts that shut down with it.

`requests/failover.py` builds the changes, and `status/failover/` describes the result. mdcadm's
side is in `tools/cli/failover.py` and `tools/commands/failover.py`.
"""
