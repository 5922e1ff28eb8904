"""The environment variable through which a test gives `faulty_daemon.py` its fault directory."""

ENVIRONMENT = "MDCLUSTER_FAULTS"
