"""Helpers for tests that look into the guest area of an image."""

from uuid import UUID

from mdcluster.metadata.guest_area import Owner
from tests.unit.members.kit import ARRAY


def owner_of(members):
    return Owner(UUID(members.access.cluster().uuid), UUID(ARRAY))


def overwrite(path, offset_bytes, data):
    with open(path, "r+b") as file:
        file.seek(offset_bytes)
        file.write(data)
