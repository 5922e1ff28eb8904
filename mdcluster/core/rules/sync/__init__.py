"""Rules for when a sync is due, and for how its progress changes an array's state."""
