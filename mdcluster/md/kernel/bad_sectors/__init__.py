"""The bad sectors that applications' reads meet. docs/adr/resync.md gives the reasons."""
