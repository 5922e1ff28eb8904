"""Coverage-guided fuzzing of our own parsers: `make test SUITE=fuzz`."""
