"""The compiler that turns type hints into encoding and decoding functions.

A `TypeCodec` converts between a Python value and the plain value that msgpack carries:

    int                      integer, -2**63 .. 2**64 - 1 (a bool is rejected)
    Annotated[int, "u32"]    integer, 0 .. 2**32 - 1
    bool, str, bytes         unchanged; str <= 1024 UTF-8 bytes, bytes <= 64 KiB
    Annotated[str, "cut"]    human-readable str, which the encoder truncates to the limit
    Enum                     the member's value (str or int)
    Literal                  the value (str, int, bool or None)
    X | None                 nil or X
    tuple[X, ...]            array of at most 4096 items
    tuple[X, Y]              array of exactly these items
    frozen dataclass         array of the fields in order
    A | B of dataclasses     array of the class name and the fields

A field with `since` in its metadata was added at a later feature level (`core/model/features.py`).
Such trailing fields are omitted while they have their defaults, which gives the older encoding.

Encoders and decoders enforce the same rules, so a node never sends a value that its peer must
reject. Recursive classes are not allowed, which bounds the nesting depth.
"""

import dataclasses
import enum
import types
from collections.abc import Callable, Sequence
from typing import (
    Annotated,
    Any,
    Literal,
    NamedTuple,
    NewType,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

from mdcluster.core.model.features import tag_of
from mdcluster.errors import MdclusterError
from mdcluster.wire.errors import SchemaError

INT_MIN = -(2**63)
INT_MAX = 2**64 - 1
STR_MAX_BYTES = 1024
BINARY_MAX_BYTES = 64 * 1024
ITEMS_MAX = 4096

Convert = Callable[[Any], Any]


class TypeMismatch(Exception):
    """A value does not match its type. `reversed_path` has the field names and indexes above it."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text
        self.reversed_path: list[str] = []

    def __str__(self) -> str:
        return f"{''.join(reversed(self.reversed_path))}: {self.text}"


class NeedsHigherFeatureLevel(TypeMismatch):
    """A value that only a higher feature level can express."""


class TypeCodec(NamedTuple):
    """The encoder and the decoder of one type. Both raise `TypeMismatch` for an invalid value."""

    encode: Convert
    decode: Convert


def describe_value(value: object) -> str:
    """Describe an untrusted value for an error message, in a bounded number of characters."""
    if value is None or isinstance(value, bool):
        return repr(value)
    if isinstance(value, int):
        return str(value) if abs(value) <= INT_MAX else f"{value.bit_length()} bits"
    if isinstance(value, str):
        return repr(value) if len(value) <= 40 else f"{value[:40]!r}... ({len(value)} characters)"
    if isinstance(value, bytes | list | tuple):
        return f"{type(value).__name__} of {len(value)}"
    return type(value).__name__


def _validating_codec(check: Convert) -> TypeCodec:
    return TypeCodec(check, check)


def _check_int(value: Any) -> Any:
    if type(value) is not int or not INT_MIN <= value <= INT_MAX:
        raise TypeMismatch(f"expected an integer of 64 bits, got {describe_value(value)}")
    return value


def _check_u32(value: Any) -> Any:
    if type(value) is not int or not 0 <= value < 1 << 32:
        raise TypeMismatch(
            f"expected an integer of 32 bits, 0 or more, got {describe_value(value)}"
        )
    return value


def _check_bool(value: Any) -> Any:
    if type(value) is not bool:
        raise TypeMismatch(f"expected a bool, got {describe_value(value)}")
    return value


def _check_none(value: Any) -> Any:
    if value is not None:
        raise TypeMismatch(f"expected nothing, got {describe_value(value)}")
    return value


def _check_str(value: Any) -> Any:
    if type(value) is not str:
        raise TypeMismatch(f"expected a string, got {describe_value(value)}")
    if value.isascii():
        size_bytes = len(value)
    else:
        try:
            size_bytes = len(value.encode())
        except UnicodeEncodeError:
            raise TypeMismatch(
                "expected a string of whole characters, got a lone surrogate"
            ) from None
    if size_bytes > STR_MAX_BYTES:
        raise TypeMismatch(f"expected at most {STR_MAX_BYTES} bytes of UTF-8, got {size_bytes}")
    return value


def _truncate_text(value: Any) -> Any:
    """Truncate a human-readable text, so that a long path cannot make a message unsendable."""
    if isinstance(value, str):
        value = str(value)  # A `str` subclass such as `Hint` is sent as plain text.
    if type(value) is not str or (value.isascii() and len(value) <= STR_MAX_BYTES):
        return _check_str(value)
    data = value.encode(errors="replace")  # A path that is not UTF-8 contains lone surrogates.
    if len(data) > STR_MAX_BYTES:
        data = data[: STR_MAX_BYTES - 3] + b"..."
    return data.decode(errors="ignore")


def _check_bytes(value: Any) -> Any:
    if type(value) is not bytes:
        raise TypeMismatch(f"expected bytes, got {describe_value(value)}")
    if len(value) > BINARY_MAX_BYTES:
        raise TypeMismatch(f"expected at most {BINARY_MAX_BYTES} bytes, got {len(value)}")
    return value


_SCALARS: dict[object, TypeCodec] = {
    int: _validating_codec(_check_int),
    bool: _validating_codec(_check_bool),
    str: _validating_codec(_check_str),
    bytes: _validating_codec(_check_bytes),
    type(None): _validating_codec(_check_none),
    Annotated[int, "u32"]: _validating_codec(_check_u32),
    Annotated[str, "cut"]: TypeCodec(_truncate_text, _check_str),
}


def _describe_choices(values: Sequence[Any]) -> str:
    return "one of " + ", ".join(repr(v) for v in values)


def _enum_codec(cls: type[enum.Enum], where: str) -> TypeCodec:
    members = {(type(m.value), m.value): m for m in cls}
    # Only int and str values, as in `IntEnum` and `StrEnum`, have a canonical encoding.
    if not members or any(kind not in {int, str} for kind, _ in members):
        raise SchemaError(f"{where}: the values of enum {cls.__name__} must be str or int")
    expected = _describe_choices([m.value for m in cls])

    def encode(value: Any) -> Any:
        if type(value) is not cls:
            raise TypeMismatch(f"expected a {cls.__name__}, got {describe_value(value)}")
        return value.value

    def decode(value: Any) -> Any:
        kind = type(value)
        if kind is int or kind is str:
            member = members.get((kind, value))
            if member is not None:
                return member
        raise TypeMismatch(f"expected {expected}, got {describe_value(value)}")

    return TypeCodec(encode, decode)


def _literal_codec(values: tuple[Any, ...], where: str) -> TypeCodec:
    if any(type(v) not in {int, str, bool, type(None)} for v in values):
        raise SchemaError(f"{where}: only str, int, bool and None are possible in a Literal")
    allowed = frozenset((type(v), v) for v in values)
    expected = _describe_choices(values)

    def check(value: Any) -> Any:
        if type(value) not in {int, str, bool, type(None)} or (type(value), value) not in allowed:
            raise TypeMismatch(f"expected {expected}, got {describe_value(value)}")
        return value

    return _validating_codec(check)


def _optional_codec(inner: TypeCodec) -> TypeCodec:
    inner_encode, inner_decode = inner

    def encode(value: Any) -> Any:
        return None if value is None else inner_encode(value)

    def decode(value: Any) -> Any:
        return None if value is None else inner_decode(value)

    return TypeCodec(encode, decode)


def _sequence_converter(convert: Convert, source: type[Any], target: type[Any]) -> Convert:

    def run(values: Any) -> Any:
        if not isinstance(values, source):
            raise TypeMismatch(f"expected a sequence, got {describe_value(values)}")
        if len(values) > ITEMS_MAX:
            raise TypeMismatch(f"expected at most {ITEMS_MAX} items, got {len(values)}")
        out: list[Any] = []
        try:
            for value in values:
                out.append(convert(value))
        except TypeMismatch as bad:
            bad.reversed_path.append(f"[{len(out)}]")
            raise
        return target(out)

    return run


def _tuple_converter(
    converts: tuple[Convert, ...], source: type[Any], target: type[Any]
) -> Convert:

    def run(values: Any) -> Any:
        if not isinstance(values, source) or len(values) != len(converts):
            raise TypeMismatch(
                f"expected exactly {len(converts)} items, got {describe_value(values)}"
            )
        out: list[Any] = []
        try:
            for convert, value in zip(converts, values, strict=True):
                out.append(convert(value))
        except TypeMismatch as bad:
            bad.reversed_path.append(f"[{len(out)}]")
            raise
        return target(out)

    return run


class CompiledRecord(NamedTuple):
    cls: type
    name: str
    field_count: int
    pack: Callable[[Any], list[Any]]
    unpack: Callable[[list[Any], int], Any]  # Takes a list and the index at which the fields start.


def _compile_record(
    cls: type, codecs: dict[str, TypeCodec], keyword: bool, required_fields: int
) -> CompiledRecord:
    """Build a dataclass's converters. Input must have at least `required_fields` fields."""
    names = tuple(codecs)
    width = len(names)
    encodes = tuple((name, codec.encode) for name, codec in codecs.items())
    decodes = tuple(codec.decode for codec in codecs.values())

    def pack(value: Any) -> list[Any]:
        out: list[Any] = []
        try:
            for name, encode in encodes:
                out.append(encode(getattr(value, name)))
        except TypeMismatch as bad:
            bad.reversed_path.append(f".{names[len(out)]}")
            raise
        return out

    def unpack(values: list[Any], start: int) -> Any:
        count = len(values) - start
        if not required_fields <= count <= width:
            raise TypeMismatch(f"expected {width} fields, got {count}")
        out: list[Any] = []
        try:
            for decode in decodes[:count]:
                out.append(decode(values[start + len(out)]))
        except TypeMismatch as bad:
            bad.reversed_path.append(f".{names[len(out)]}")
            raise
        try:
            return cls(**dict(zip(names, out, strict=False))) if keyword else cls(*out)
        except (ValueError, AssertionError, MdclusterError) as bad:
            # The values have the right types, but the class's `__post_init__` rejected them.
            raise TypeMismatch(f"refused by {cls.__name__}: {bad}") from None

    return CompiledRecord(cls, tag_of(cls), width, pack, unpack)


def _at_feature_level(record: CompiledRecord, base_fields: int, level: int) -> CompiledRecord:
    """Limit `record` to the fields of feature level `level`. Every level has `base_fields`."""
    fields = dataclasses.fields(record.cls)
    since = getattr(record.cls, "SINCE", 0)
    required = [f for f in fields[record.field_count :] if not f.metadata["optional"]]

    def ends_in_default(value: Any, count: int) -> bool:
        return (
            count > base_fields
            and getattr(value, fields[count - 1].name) == fields[count - 1].default
        )

    def pack(value: Any) -> list[Any]:
        if since > level or any(getattr(value, f.name) != f.default for f in required):
            raise NeedsHigherFeatureLevel(f"needs a feature level above {level}")
        out = record.pack(value)
        while ends_in_default(value, len(out)):
            out.pop()
        return out

    def unpack(values: list[Any], start: int) -> Any:
        if since > level:
            raise NeedsHigherFeatureLevel(f"needs a feature level above {level}")
        value = record.unpack(values, start)
        if ends_in_default(value, len(values) - start):
            raise TypeMismatch("not in its canonical form: it ends in an added field's default")
        return value

    return record._replace(pack=pack, unpack=unpack)


def _record_codec(record: CompiledRecord) -> TypeCodec:
    cls, _, _, pack, unpack = record

    def encode(value: Any) -> Any:
        if type(value) is not cls:
            raise TypeMismatch(f"expected a {cls.__name__}, got {describe_value(value)}")
        return pack(value)

    def decode(value: Any) -> Any:
        if type(value) is not list:
            raise TypeMismatch(
                f"expected the fields of a {cls.__name__}, got {describe_value(value)}"
            )
        return unpack(value, 0)

    return TypeCodec(encode, decode)


def union_codec(records: Sequence[CompiledRecord]) -> TypeCodec:
    """Return the codec for any of these dataclasses, as an array of class name and fields."""
    by_cls = {record.cls: (record.name, record.pack) for record in records}
    by_name = {record.name: record.unpack for record in records}
    expected = "one of " + ", ".join(sorted(by_name)[:8]) + (" ..." if len(by_name) > 8 else "")

    def encode(value: Any) -> Any:
        found = by_cls.get(type(value))
        if found is None:
            raise TypeMismatch(f"expected {expected}, got {describe_value(value)}")
        name, pack = found
        return [name, *pack(value)]

    def decode(value: Any) -> Any:
        if type(value) is not list or not value or type(value[0]) is not str:
            raise TypeMismatch(f"expected a class name and its fields, got {describe_value(value)}")
        name = value[0]
        unpack = by_name.get(name)
        if unpack is None:
            raise TypeMismatch(f"expected {expected}, got class {describe_value(name)}")
        return unpack(value, 1)

    return TypeCodec(encode, decode)


class Compiler:
    def __init__(self, feature_level: int = INT_MAX) -> None:
        self._feature_level = feature_level
        self._records: dict[type, CompiledRecord] = {}
        self._classes_in_progress: list[type] = []

    def compile_record(self, cls: type) -> CompiledRecord:
        """Build a frozen dataclass's converters. Raise `SchemaError` if it cannot be encoded."""
        done = self._records.get(cls)
        if done is not None:
            return done
        where = cls.__name__
        params = getattr(cls, "__dataclass_params__", None)
        if params is None or not params.frozen:
            raise SchemaError(f"{where}: only frozen dataclasses travel")
        if cls in self._classes_in_progress:
            raise SchemaError(f"{where}: contains itself; messages have a finite depth")
        fields = dataclasses.fields(cls)
        if any(not f.init for f in fields):
            raise SchemaError(f"{where}: every field must be an argument of the constructor")
        try:
            hints = get_type_hints(cls, include_extras=True)
        except NameError as bad:
            raise SchemaError(f"{where}: a type hint cannot be resolved: {bad}") from None
        levels = [f.metadata.get("since", 0) for f in fields]
        if levels != sorted(levels):
            raise SchemaError(f"{where}: added fields must come last, in the order of their levels")
        base_fields, known = (
            levels.count(0),
            fields[: sum(x <= self._feature_level for x in levels)],
        )
        self._classes_in_progress.append(cls)
        codecs = {f.name: self.codec_for(hints[f.name], f"{where}.{f.name}") for f in known}
        self._classes_in_progress.pop()
        done = _compile_record(
            cls, codecs, keyword=any(f.kw_only for f in fields), required_fields=base_fields
        )
        if base_fields < len(fields) or hasattr(cls, "SINCE"):
            done = _at_feature_level(done, base_fields, self._feature_level)
        self._records[cls] = done
        return done

    def codec_for(self, hint: Any, where: str) -> TypeCodec:
        """Return the encoder and decoder for a type hint. `where` names the field in errors."""
        while isinstance(hint, NewType):
            hint = hint.__supertype__
        if isinstance(hint, TypeVar):
            hint = hint.__bound__
        if hint in _SCALARS:
            return _SCALARS[hint]
        origin = get_origin(hint)
        if origin is Literal:
            return _literal_codec(get_args(hint), where)
        if origin in {Union, types.UnionType}:
            return self._compile_union(get_args(hint), where)
        if origin is tuple:
            return self._compile_tuple(get_args(hint), where)
        if isinstance(hint, type) and issubclass(hint, enum.Enum):
            return _enum_codec(hint, where)
        if isinstance(hint, type) and dataclasses.is_dataclass(hint):
            return _record_codec(self.compile_record(hint))
        raise SchemaError(f"{where}: type {hint!r} has no form on the wire")

    def _compile_union(self, hints: tuple[Any, ...], where: str) -> TypeCodec:
        rest = [hint for hint in hints if hint is not type(None)]
        if len(rest) == 1:
            inner = self.codec_for(rest[0], where)
        elif all(isinstance(h, type) and dataclasses.is_dataclass(h) for h in rest):
            inner = self.compile_record_union([self.compile_record(hint) for hint in rest], where)
        else:
            raise SchemaError(f"{where}: only dataclasses can be alternatives, besides None")
        return inner if len(rest) == len(hints) else _optional_codec(inner)

    def compile_record_union(self, records: Sequence[CompiledRecord], where: str) -> TypeCodec:
        """Like `union_codec`, but raise `SchemaError` if two classes have the same name."""
        names = [record.name for record in records]
        twice = sorted({name for name in names if names.count(name) > 1})
        if twice:
            raise SchemaError(f"{where}: class name {twice[0]} twice in one union")
        return union_codec(records)

    def _compile_tuple(self, hints: tuple[Any, ...], where: str) -> TypeCodec:
        if len(hints) == 2 and hints[1] is Ellipsis:
            inner = self.codec_for(hints[0], f"{where}[]")
            return TypeCodec(
                _sequence_converter(inner.encode, tuple, list),
                _sequence_converter(inner.decode, list, tuple),
            )
        inners = [self.codec_for(hint, f"{where}[{i}]") for i, hint in enumerate(hints)]
        return TypeCodec(
            _tuple_converter(tuple(s.encode for s in inners), tuple, list),
            _tuple_converter(tuple(s.decode for s in inners), list, tuple),
        )
