"""`mdclusterd --provision`: the part of `mdcadm --setup` that runs on each host."""
