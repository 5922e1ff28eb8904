"""The host's side of failover: an agent process, and the daemon's link to that agent.

The source calls a failover a *group*. The agent starts, watches and stops a group's services. It is
a process of its own, so that it can pause the services even if the daemon hangs or is gone.

* In the daemon, `link.py` passes the core's orders to the agent, and the agent's reports back.
  `launcher.py` starts the agent. The two processes share the files of `records.py`.
* In the agent, `main.py` runs `agent.py`, which keeps one `Run` (`run.py`) for each group on this
  host. Start reading there. `phases.py` has a run's states, and `change.py` changes its services.
* A run consists of *parts* (`part.py`), which `parts.py` puts in their order of start: `layers.py`
  (LUKS and LVM), `mounts.py`, `users.py` (other users of the arrays), `address.py`, `units.py` or
  `programs.py`, and the guests.
* `file_system_watch.py` with `prober.py`, `unit_watch.py` and `link_watch.py` detect faults.
  `causes.py` explains a failed unit.
* `check.py` tests whether this host could run a group, with `names.py`, `layer_check.py`,
  `lvm_settings.py` and `interpreters.py`. `queries.py` has the checks that the daemon runs itself,
  such as `nfs.py`. `stack.py`, `mount_search.py` and `transients.py` find the layers and mounts
  that are on a group's arrays now.
* `host.py`, `commands.py`, `systemd.py`, `batches.py`, `cgroups.py`, `network.py` and
  `address_probe.py` give access to the host. `mount_order.py` sorts the mounts.

The guests are in `daemon/_guests/`. `core/local/_services.py` gives this node's orders, and
`core/leader/_failover/` chooses each group's owner. The commands and reports are in the
`_failover/` packages of `requests/`, `handlers/` and `status/`.
"""
