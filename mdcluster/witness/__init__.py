"""Storage for the witness: the back-end interface, the quorum disk and etcd."""
