"""Translation of control requests into the changes to propose."""
