"""`mdcadm --test-storage`, which directs the nodes (`daemon/storage_test/`) and judges."""
