"""The guests' bundles, which the agent keeps equal in libvirt and in the guest area (`pool.py`).

`bundles.py` defines the format, and `packing.py` and `running_devices.py` make a bundle.
`receipts.py` recognises the files of an earlier run, and `imports.py` finds a new pool's guests.
With LUKS, `sealing.py` encrypts the bundles, and `sealing_keys.py` keeps their key. `sets.py` reads
the format that preceded the guest area.

The daemon reads and writes the area (`handlers/failover/pools.py`), and exchanges the bundles with
the agent through `blobs.py`.
"""
