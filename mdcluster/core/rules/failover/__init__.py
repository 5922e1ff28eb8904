"""Rules for failovers: their changes, retries, migrations, and the fitness of candidates."""
