"""The command line of mdcadm: options, grammar, validation and help."""
