"""Fencing: the chain of methods (`chain.py`), and a folder for each of the larger methods."""
