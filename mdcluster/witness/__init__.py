"""The storage behind the witness: one port, a quorum disk and etcd."""
