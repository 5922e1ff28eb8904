"""`mdcadm --monitor`: the alerts, and their delivery. Start with `command.py`."""
