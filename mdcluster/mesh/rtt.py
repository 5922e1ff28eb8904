"""Measurement of a connection's round-trip time with PING and PONG frames.

TCP_INFO is unsuitable, because delayed ACKs dominate the kernel's estimate when traffic is light.
"""

import time

PING, PONG = b"\x05", b"\x06"


def ping_frame() -> bytes:
    return PING + _now_us().to_bytes(8)


def pong_frame(ping: bytes) -> bytes:
    return PONG + ping[1:9]


def elapsed_us(pong: bytes) -> int:
    return max(_now_us() - int.from_bytes(pong[1:9]), 0)


def _now_us() -> int:
    return time.monotonic_ns() // 1000
