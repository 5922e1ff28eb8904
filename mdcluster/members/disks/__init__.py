"""`MemberDisks` and its parts, one for each job. They share a `DiskAccess`."""
