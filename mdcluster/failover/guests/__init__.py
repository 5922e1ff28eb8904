"""A failover's libvirt guests: their start, stop and migration, and the storing of their files.

A *bundle* holds one guest's definition, UEFI variables and TPM state. The bundles lie in the *guest
area* of the failover's first array, and the guests that have one are the failover's *pool*. A
*standby* is a candidate that is not the owner.

* The failover agent starts, watches and stops the guests (`part.py`), and has a record of each
  (`notes.py`). `reactions.py` decides what to do about a guest's condition, and `last_stop.py`
  reads why a guest has stopped. `stalls.py` notes pauses for the reports. `permits.py` tells
  libvirt's hook which guests may start.
* The agent keeps the guest area and libvirt equal (`pool.py`). `local.py` finds libvirt's guests,
  `packing.py` and `running_devices.py` make their bundles, and `bundles.py` defines the format.
  `receipts.py` recognises the files of an earlier run. The daemon reads and writes the area
  (`handlers/failover/pools.py`), and exchanges the bundles with the agent through `blobs.py`.
* With LUKS, `sealing.py` encrypts the bundles, and `sealing_keys.py` keeps their key.
* The agent also carries out a live migration (`duties.py`). `obstacles.py` finds the reasons
  against one, with `migratable.py` for the guests' devices and `cpus.py` for the hosts' CPUs.
  `sending.py` moves one guest, and `departure.py` notices when that guest has left.
* `unmanaged.py` migrates a guest that has no failover, for `mdcadm --migrate-guest`.
* The daemon checks that the guests could start on this host (`handlers/failover/guest_checks.py`,
  with `imports.py`, `checks.py`, `memory.py` and `safeguards.py`), and so does each start.
  `locations.py` finds a disk's arrays, `needs.py` lists what else the XML needs from its host,
  `resources.py` verifies that, and `validation.py` asks libvirt.
* `virsh.py`, `libvirt_files.py`, `domain.py` and `processes.py` give access to libvirt and QEMU.

`core/rules/failover/migration.py` steers a migration, and `core/rules/failover/guests.py` keeps the
cluster's record of the guests. libvirt's hook is `share/examples/libvirt-qemu-hook`.
"""
