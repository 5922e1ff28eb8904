"""The parts of `MemberDisks`, one for each job. They share a `DiskAccess`."""
