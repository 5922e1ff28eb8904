"""Curve25519 keys as text: lower-case base32 of the 32 bytes and a 3-byte checksum.

ZeroMQ's own Z85 has '#' and shell characters. The checksum catches typing errors, and differs for
secret keys, so that one pasted into clusterips is rejected.
"""

import base64
import re
import zlib
from typing import Final

KEY_BYTES: Final = 32
KEY_CHARS: Final = 56


def encode_key(raw: bytes, *, secret: bool = False) -> str:
    checksum = zlib.crc32(raw, int(secret)).to_bytes(4)[1:]
    return base64.b32encode(raw + checksum).decode().lower()


def decode_key(text: str, *, secret: bool = False) -> bytes:
    """The 32 bytes. Raises ValueError, whose message never repeats the text."""
    if len(text) != KEY_CHARS:
        raise ValueError(f"it has {len(text)} characters instead of {KEY_CHARS}")
    if not re.fullmatch("[a-z2-7]+", text):
        raise ValueError("it has characters other than a-z and 2-7")
    raw = base64.b32decode(text.upper())[:KEY_BYTES]
    if text == encode_key(raw, secret=not secret):
        raise ValueError(f"it is a {'public' if secret else 'secret'} key")
    if text != encode_key(raw, secret=secret):
        raise ValueError("its checksum is wrong")
    return raw
