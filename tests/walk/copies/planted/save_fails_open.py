"""A sync goes on after a failed save. Step: `failing_save`."""

from contextlib import suppress

from mdcluster.members import sector_backups

sector_backups._as_driver_error = lambda *_: suppress(OSError)
