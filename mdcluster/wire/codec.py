"""A validating codec for a fixed set of frozen dataclasses.

>>> codec = Codec([Heartbeat, Vote])
>>> codec.decode(codec.encode(Heartbeat(term=3)))
Heartbeat(term=3)

A message is a msgpack array of the class name and the fields in order (see `schema.py`). Because
the tag is a name and not a number, classes can be added or reordered without affecting the others,
and an error can name the class that it found.

The encoding is canonical: `encode(decode(x)) == x` for every accepted `x`. Encoded objects can
therefore be compared and hashed.
"""

from collections.abc import Sequence
from typing import Any

import msgpack  # type: ignore[import-untyped]

from mdcluster.wire import schema
from mdcluster.wire.errors import FeatureLevelError, SchemaError, WireError

SIZE_MAX_BYTES = 2 * 1024 * 1024
"""The limit for one encoded object. The largest message has 1.7 MiB (see `test_sizes.py`)."""


class Codec:
    """Encodes and decodes the given classes, and rejects everything else.

    Create a codec once, at import, because compiling its schema takes milliseconds. A class that
    cannot be encoded raises `SchemaError`. `size_max_bytes` limits one encoded object.
    """

    def __init__(
        self,
        classes: Sequence[type],
        *,
        size_max_bytes: int = SIZE_MAX_BYTES,
        level: int = schema.INT_MAX,
    ) -> None:
        """`level` is the feature level whose format this codec reads and writes."""
        if not classes:
            raise SchemaError("a codec needs at least one class")
        compiler = schema.Compiler(level)
        records = [compiler.compile_record(cls) for cls in classes]
        self._union_codec = compiler.compile_record_union(records, "codec")
        self._tags = frozenset(record.name for record in records)
        self._size_max_bytes = size_max_bytes

    def encode(self, obj: object) -> bytes:
        """Return the canonical bytes of `obj`. Raise `WireError` if it violates its type hints."""
        try:
            data: bytes = msgpack.packb(self._union_codec.encode(obj))
        except schema.TypeMismatch as bad:
            error = (
                FeatureLevelError if isinstance(bad, schema.NeedsHigherFeatureLevel) else WireError
            )
            raise error(f"{type(obj).__name__}{bad}") from None
        if len(data) > self._size_max_bytes:
            raise WireError(
                f"{type(obj).__name__}: {len(data)} bytes encoded, "
                f"at most {self._size_max_bytes} can be sent"
            )
        return data

    def decode(self, data: bytes) -> object:
        """Decode `data`. Raise `WireError` unless it holds exactly one valid object."""
        if len(data) > self._size_max_bytes:
            raise WireError(f"message: {len(data)} bytes, at most {self._size_max_bytes} accepted")
        raw = _unpack(data)
        try:
            return self._union_codec.decode(raw)
        except schema.TypeMismatch as bad:
            named = isinstance(raw, list) and raw and isinstance(raw[0], str)
            name = raw[0] if named and raw[0] in self._tags else "message"
            raise WireError(f"{name}{bad}") from None

    def decode_as[T](self, cls: type[T], data: bytes) -> T:
        obj = self.decode(data)
        if not isinstance(obj, cls):
            raise WireError(f"message: expected a {cls.__name__}, got a {type(obj).__name__}")
        return obj


def _unpack(data: bytes) -> Any:
    """Unpack exactly one msgpack value, which must be in its shortest form.

    msgpack accepts non-canonical input, such as an overlong number or length. Packing the value
    again and comparing the bytes detects all such cases. msgpack's errors derive from `ValueError`.
    """
    try:
        raw = msgpack.unpackb(
            data,
            raw=False,
            strict_map_key=True,
            max_str_len=schema.STR_MAX_BYTES,
            max_bin_len=schema.BINARY_MAX_BYTES,
            max_array_len=schema.ITEMS_MAX,
            max_map_len=0,
            max_ext_len=0,
        )
        again = msgpack.packb(raw)
    except (ValueError, OverflowError, TypeError) as bad:
        raise WireError(f"message: invalid msgpack: {bad or type(bad).__name__}") from None
    if again != data:
        raise WireError("message: not in canonical form")
    return raw
