"""Every pair of a lasting state and an event, on real daemons. ../README.md describes it."""
