"""Moves of guests between hosts.

The source sends them or shuts them down (`source.py`), and the target admits them (`duties.py`).

`obstacles.py` finds the reasons against a live migration, with `migratable.py` for the guests'
devices and `cpus.py` for the hosts' CPUs. `sending.py` migrates one guest, `transport.py` chooses
ssh or TLS for it, and `departure.py` notices when it has left. `unmanaged.py` migrates a guest that
has no failover, for `mdcadm --migrate-guest`.
"""
