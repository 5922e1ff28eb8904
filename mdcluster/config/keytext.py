"""Curve25519 keys as text: lower-case base32 of the 32 bytes and a 3-byte checksum.

ZeroMQ's Z85 is unsuitable, because it contains '#' and shell metacharacters. The checksum catches
typos. It differs for secret keys, so that a secret key pasted into clusterips is rejected.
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
    """Return the key's 32 bytes, or raise `ValueError` with a message that never quotes `text`."""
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
