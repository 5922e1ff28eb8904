"""Rules for the cluster entry: voters, the witness and capacity limits."""
