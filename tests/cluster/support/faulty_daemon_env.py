"""The environment variable through which a test gives `faulty_daemon.py` its fault directory."""

FAULTS_ENV_VAR = "MDCLUSTER_FAULTS"
