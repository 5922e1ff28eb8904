"""`mdcadm --serve`: export of an array through qemu-nbd to a host outside the cluster."""
