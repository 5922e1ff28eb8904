"""A failover's libvirt guests: their start, stop and migration, and the copying of their files.

A *bundle* holds one guest's definition, UEFI variables and TPM state. A *set* has a bundle for each
guest of a failover, and is named by the *digest* of its definitions. A *standby* is a
candidate that is not the owner.

* The failover agent starts, watches and stops the guests (`part.py`). `reactions.py` decides what
  to do about a guest's condition, and `last_stop.py` reads from the log why a guest has stopped.
  `permits.py` tells libvirt's hook which guests may start or arrive.
* The agent also carries out a live migration (`duties.py`). `obstacles.py` finds the reasons
  against one, `sending.py` moves one guest, and `departure.py` notices when that guest has left.
* `unmanaged.py` migrates a guest that has no failover, for `mdcadm --migrate-guest`.
* The daemon gives every candidate the current bundles (`handlers/failover/bundle_exchange.py`).
  `copies.py` compares and fetches them, `packing.py` converts between them and libvirt's files,
  `store.py` keeps them on disk, and `bundles.py` defines their format.
* The daemon also checks that the guests could start on this host
  (`handlers/failover/guest_checks.py`, with `checks.py`, `memory.py` and `safeguards.py`).
* `virsh.py`, `libvirt_files.py`, `domain.py` and `processes.py` give access to libvirt and QEMU.

`core/rules/failover/migration.py` steers a migration, and `core/rules/failover/guests.py` keeps the
cluster's record of the guests. libvirt's hook is `share/examples/libvirt-qemu-hook`.
"""
