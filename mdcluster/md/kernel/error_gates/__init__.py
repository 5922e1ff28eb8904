"""Error gates: device-mapper devices that pause a member's I/O instead of failing it."""
