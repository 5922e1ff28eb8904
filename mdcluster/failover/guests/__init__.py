"""A failover's libvirt guests: their start, stop and migration, and the storing of their files.

A *bundle* holds one guest's definition, UEFI variables and TPM state. The bundles lie in the *guest
area* of the failover's first array, and the guests that have one are the failover's *pool*. A
*standby* is a candidate that does not hold the failover.

* The failover agent starts, watches and stops the guests (`part.py`), and has a record of each
  (`notes.py`). `reactions.py` decides what to do about a guest's condition, and `last_stop.py`
  reads why a guest has stopped. `stalls.py` notes pauses for the reports. `permits.py` tells
  libvirt's hook which guests may start.
* The agent keeps the guest area and libvirt equal (`pool.py`). `local.py` finds libvirt's guests,
  `packing.py` and `running_devices.py` make their bundles, and `bundles.py` defines the format.
  `receipts.py` recognises the files of an earlier run. The daemon reads and writes the area
  (`handlers/failover/pools.py`), and exchanges the bundles with the agent through `blobs.py`.
* With LUKS, `sealing.py` encrypts the bundles, and `sealing_keys.py` keeps their key.
* In a move, the source sends its guests or shuts them down (`handover.py`), and the target admits
  them (`duties.py`). `obstacles.py` finds the reasons against a live migration, with
  `migratable.py` for the guests' devices and `cpus.py` for the hosts' CPUs. `sending.py` migrates
  one guest, `transport.py` chooses ssh or TLS for it, and `departure.py` notices when it has left.
* `bounds.py` says how many guests start or migrate side by side.
* `volumes.py` finds each guest's logical volumes, and `power.py` starts or shuts down one guest.
* `unmanaged.py` migrates a guest that has no failover, for `mdcadm --migrate-guest`.
* The daemon checks that the guests could start on this host (`handlers/failover/guest_checks.py`,
  with `imports.py`, `checks.py`, `memory.py` and `safeguards.py`), and so does each start.
  `locations.py` finds a disk's arrays, `needs.py` lists what else the XML needs from its host,
  `resources.py` verifies that, and `validation.py` asks libvirt.
* `virsh.py`, `libvirt_files.py`, `domain.py` and `processes.py` give access to libvirt and QEMU.

`core/rules/failover/holders.py` and `moves.py` place the guests, and `guests.py` beside them keeps
the cluster's record of their states. libvirt's hook is `share/examples/libvirt-qemu-hook`.
"""
