"""Errors of the VM lab."""

from tests.vm.lab.result import Result


class LabError(AssertionError):
    """Base class of the lab's errors."""


class GuestDeadError(LabError):
    """The guest's QEMU has exited, so the request will never be answered."""


class LabTimeoutError(LabError):
    """A timeout: the guest is frozen, its kernel hangs, or it is merely slow."""


class CommandError(LabError):
    """A command in a guest exited with a non-zero code or timed out."""

    def __init__(self, guest: str, result: Result) -> None:
        super().__init__(f"{guest}: {result.describe()}")
        self.guest = guest
        self.result = result
