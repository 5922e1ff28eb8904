"""`typing.NamedTuple`, but a class gets its methods only when its first instance is made.

`mdcadm` starts anew for each command. It declares about 80 records and uses a few of them.
Generating the methods of all of them would be a third of a short command's work.
"""

from collections import namedtuple
from typing import TYPE_CHECKING, Any

__all__ = ["NamedTuple"]


def _declare(name: str, namespace: dict[str, Any]) -> type:
    """Return a class that knows its fields and defaults, and that completes itself when used."""

    def new(cls: Any, /, *args: Any, **kwargs: Any) -> Any:
        _complete(record, namespace)
        return record.__new__(cls, *args, **kwargs)

    def make(cls: Any, values: Any) -> Any:
        _complete(record, namespace)
        return cls._make(values)

    stubs = {"__slots__": (), "__new__": new, "_make": classmethod(make)}
    record: Any = type(name, (tuple,), namespace | stubs)
    record._fields = fields = tuple(record.__annotations__)
    record._field_defaults = defaults = {x: namespace[x] for x in fields if x in namespace}
    if tuple(defaults) != fields[len(fields) - len(defaults) :]:
        raise TypeError(f"{name}: a field without a default follows one with a default")
    return record  # type: ignore[no-any-return]


def _complete(record: Any, namespace: dict[str, Any]) -> None:
    """Give the class all that the standard library generates, except for its own definitions."""
    defaults = record._field_defaults.values()
    generated = vars(namedtuple(record.__name__, record._fields, defaults=defaults))
    # `__new__` comes last, so that no other thread gets an instance of an incomplete class.
    for key in sorted(generated, key=lambda key: key == "__new__"):
        if key in record._fields or key not in namespace:
            setattr(record, key, generated[key])


class _Declaring(type):
    def __new__(cls, name: str, bases: tuple[type, ...], namespace: dict[str, Any]) -> Any:
        return _declare(name, namespace) if bases else super().__new__(cls, name, (), namespace)


if TYPE_CHECKING:
    from typing import NamedTuple
else:

    class NamedTuple(metaclass=_Declaring):
        """The base in a record's declaration. The record itself derives only from `tuple`."""
