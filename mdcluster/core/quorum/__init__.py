"""Votes that no running host casts: the witness, and the waiver for a dead peer."""
