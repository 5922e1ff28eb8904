"""The tests of the guest harness are all `extended`."""

import pytest


def pytest_itemcollected(item):
    item.add_marker(pytest.mark.extended)
