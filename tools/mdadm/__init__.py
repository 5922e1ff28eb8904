"""Reading metadata as mdadm does, and passing commands on to the real mdadm."""
