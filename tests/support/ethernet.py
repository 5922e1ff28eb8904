"""Ethernet frames for the tests of the lab's virtual switch."""

BROADCAST = b"\xff" * 6


def address(name: str) -> bytes:
    return b"\x52\x54\x00\x00\x00" + name[-1].encode()


def frame(source: str, target: str | None, size: int = 60) -> bytes:
    """Return an Ethernet frame. A `target` of None means broadcast."""
    head = (address(target) if target else BROADCAST) + address(source) + b"\x08\x00"
    return head.ljust(size, b"\0")
