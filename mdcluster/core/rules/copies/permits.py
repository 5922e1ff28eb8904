"""Permits for writes that destroy data. Only this package makes them, as a test checks.

A function that overwrites a copy takes a `Permit`, so mypy finds any caller that has not asked.
"""

from typing import NewType

Permit = NewType("Permit", object)
