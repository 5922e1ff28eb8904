"""The reports of mdcinspect."""
