"""One record of what each disk is and holds (`records.py`), and the decisions that read it."""
