"""Decisions that make alerts arrive: the sending node, retries, reminders and advice. No I/O."""
