"""The ways to continue with half of the voters: a witness, a tie-break, `--continue-without`."""
