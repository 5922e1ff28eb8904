"""What would happen to each array after a loss. See `forecast.py`."""
