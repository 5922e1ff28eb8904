"""The records and checks that the daemon and the failover agent share.

`records.py` has the files through which the two processes talk. `values.py` and `guests.py`
validate a command's arguments, and `mount_warnings.py` warns of doubtful mount points. `stacks.py`
adds the layers and mounts that were found on the arrays.

`layout.py` gives all kinds of mounts one form, `mount_options.py` selects the options to record,
and `mount_order.py` sorts the mounts. `restarts.py` says which mounts and units a change must
restart, and `differences.py` compares the present mounts with the recorded ones.
"""
