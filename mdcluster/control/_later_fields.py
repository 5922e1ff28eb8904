"""Fields that a released named tuple gains as attributes only, as in `os.stat_result`.

Programs unpack these tuples, so their lengths are fixed. Append the new field with a default,
and give the class its released length:

    @tuple_length(1)
    class Reply(NamedTuple):
        name: str
        added: int = 0

The constructor, `_replace`, pickling and JSON include the later fields. Iteration, `_fields` and
`_asdict` leave them out; `field_names` lists all.

Equality and hashing leave them out too, so that a record equals one that is rebuilt from its items.
To notice a change in any field, compare the results of `to_json`.
"""

from collections import namedtuple
from collections.abc import Callable
from inspect import signature
from typing import TYPE_CHECKING, Any, ClassVar, Self, TypeVar, cast

T = TypeVar("T")


def tuple_length(length: int) -> Callable[[type[T]], type[T]]:
    def shorten(declared: Any) -> type[T]:
        names, defaults = declared._fields, declared._field_defaults
        assert all(name in defaults for name in names[length:]), "a later field needs a default"
        items = cast(Any, namedtuple)(declared.__name__, names[:length])
        members = {key: value for key, value in vars(declared).items() if key not in vars(items)}
        members |= {name: defaults[name] for name in names[length:]}
        members |= {
            key: vars(declared)[key] for key in ("__module__", "__doc__", "_field_defaults")
        }
        members |= {"_declared": declared, "__signature__": signature(declared)}
        return cast(type[T], type(declared.__name__, (_LaterFields, items), members))

    return shorten


def field_names(record: object) -> tuple[str, ...]:
    """Return all fields of a named tuple or its class, including the later ones."""
    declared: Any = getattr(record, "_declared", record)
    return tuple(declared._fields)


class _LaterFields(tuple[Any, ...]):
    if TYPE_CHECKING:  # At run time, `from_json` would take these annotations for fields.
        _declared: ClassVar[Any]  # the named tuple in which every field is an item
        _fields: ClassVar[tuple[str, ...]]

    def __new__(cls, /, *args: Any, **keywords: Any) -> Self:
        whole, length = cls._declared(*args, **keywords), len(cls._fields)
        record = tuple.__new__(cls, whole[:length])
        vars(record).update(zip(whole._fields[length:], whole[length:], strict=True))
        return record

    def _whole(self) -> Any:
        return self._declared._make(getattr(self, name) for name in field_names(self))

    def _replace(self, /, **changes: Any) -> Self:
        # As in a named tuple, this skips the constructor of a subclass.
        return _LaterFields.__new__(type(self), *self._whole()._replace(**changes))

    __replace__ = _replace

    def __repr__(self) -> str:
        return repr(self._whole())

    def __setattr__(self, name: str, value: object) -> None:
        if name in field_names(self):
            raise AttributeError(f"cannot set {name}: the record is immutable; use _replace")
        super().__setattr__(name, value)
