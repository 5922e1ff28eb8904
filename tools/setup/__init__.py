"""`mdcadm --setup`, `--add-node` and `--remove-node`."""
