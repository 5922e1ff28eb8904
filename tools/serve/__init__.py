"""``mdcadm --serve``: export an array to a host outside the cluster, through qemu-nbd."""
