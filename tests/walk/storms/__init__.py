"""Storage that flaps, hangs and rejects writes, under shared and exclusive kernel arrays."""
