"""The checks that a guest could start on this host, for the daemon and for each start.

`checks.py`, `memory.py` and `safeguards.py` have them. `locations.py` finds a disk's arrays,
`needs.py` lists what else the XML needs from its host, `resources.py` verifies that, and
`validation.py` asks libvirt. The daemon's side is `handlers/failover/guest_checks.py`.
"""
