"""The NBD server that exports the arrays of the embedded driver."""
