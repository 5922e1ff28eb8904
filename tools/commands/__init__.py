"""The commands of `mdcadm` that mdadm lacks or that concern the cluster."""
