"""`mdclusterd`: start-up in stages (`startup.py`), reload and shutdown, and its other modes."""
