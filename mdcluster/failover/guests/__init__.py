"""A failover's libvirt guests: their start, stop and migration, and the storing of their files.

A *bundle* holds one guest's definition, UEFI variables and TPM state. The bundles lie in the *guest
area* of the failover's first array, and the guests that have one are the failover's *pool*. A
*standby* is a candidate that does not hold the failover.

The failover agent starts, watches and stops the guests (`part.py`), and has a record of each
(`notes.py`). `reactions.py` decides what to do about a guest's condition, and `stalls.py` notes
pauses for the reports. `permits.py` tells libvirt's hook which guests may start. `bounds.py` says
how many guests start or migrate side by side. `volumes.py` finds each guest's logical volumes, and
`power.py` starts or shuts down one guest.

* `pool/` keeps the guest area and libvirt equal.
* `moves/` sends and admits guests.
* `checks/` finds what would keep a guest from starting on this host.
* `libvirt/` gives access to libvirt and QEMU.

`core/rules/failover/holders.py` and `moves.py` place the guests, and `guests.py` beside them keeps
the cluster's record of their states. libvirt's hook is `share/examples/libvirt-qemu-hook`.
"""
