"""A seeded random walk over the control verbs, with real daemons, faults and a model of the data.

`python -m tests.walk --help` lists its options; README.md describes the checks.
"""
