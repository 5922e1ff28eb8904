"""`mdcadm --test-storage`, which directs the nodes (`daemon/_storage_test/`) and judges."""
