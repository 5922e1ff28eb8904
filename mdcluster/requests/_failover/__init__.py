"""The failover verbs turned into changes. This package does no I/O.

The source calls a failover a *group*. Start with `changes.py`, which builds the change for each
verb. `values.py` and `guests.py` validate the arguments. `stacks.py` adds the layers and mounts
that were found on the arrays, and `mount_warnings.py` warns of doubtful mount points.

The daemon and its agent share the other files. `layout.py` gives all kinds of mounts one form, and
`mount_options.py` selects the options to record. `restarts.py` says which mounts and units a change
must restart, and `differences.py` compares the present mounts with the recorded ones.

`handlers/_failover/` asks the nodes and proposes the changes, and `core/rules/_failover.py` applies
them. `core/leader/_failover/` then chooses the owner, on which the agent in `daemon/_failover/`
starts the services. The reports are in `status/_failover/`.
"""
