"""The division of a slow test's parameters between `make test` and the extended tests."""

import pytest


def extended_except(values, *kept):
    """Return `values` as parameters, marked `extended` unless they are in `kept`."""
    assert all(value in values for value in kept)
    return [
        pytest.param(
            *(value if isinstance(value, tuple) else [value]),
            marks=() if value in kept else pytest.mark.extended,
        )
        for value in values
    ]
