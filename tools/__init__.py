"""The commands `mdcadm` and `mdcinspect`, and the resource agent."""
