"""The commands of mdcadm that keep running: --watch, --events, --monitor."""
