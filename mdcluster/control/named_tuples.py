"""`typing.NamedTuple`, but a class is generated only when it is first used.

`mdcadm` starts anew for each command. It declares about 80 records and uses a few of them.
Generating all of them would be a third of a short command's work.
"""

from collections import namedtuple
from typing import TYPE_CHECKING, Any

__all__ = ["NamedTuple"]

_FIRST_USES = ("_fields", "_field_defaults", "_field_types", "_make", "__new__")
"""The generated attributes that can be reached without an instance."""


class _Pending:
    """Stands in for a generated attribute, and completes the class when it is read."""

    def __init__(self, declared: dict[str, Any]) -> None:
        self._declared = declared

    def __set_name__(self, record: type, name: str) -> None:
        self._record, self._name = record, name

    def __get__(self, _instance: object, owner: type) -> Any:
        _complete(self._record, self._declared)
        return getattr(owner, self._name)


def _complete(record: type, declared: dict[str, Any]) -> None:
    """Give the class all that the standard library generates, except what it declares itself."""
    types = record.__annotations__
    defaults = {name: declared[name] for name in types if name in declared}
    generate: Any = namedtuple  # mypy accepts only literal arguments for it.
    standard = generate(record.__name__, types, defaults=defaults.values())
    if standard._field_defaults.keys() != defaults.keys():
        raise TypeError(f"{record.__name__}: a field without a default follows one with a default")
    generated = vars(standard) | {"_field_types": types}
    # The first uses come last, so that no other thread gets an instance of an incomplete class.
    for name in (*generated.keys() - _FIRST_USES, *_FIRST_USES):
        if name in types or name not in declared:
            setattr(record, name, generated[name])


class _Declaring(type):
    def __new__(cls, name: str, bases: tuple[type, ...], declared: dict[str, Any]) -> Any:
        if not bases:
            return super().__new__(cls, name, bases, declared)
        pending = {attribute: _Pending(declared) for attribute in _FIRST_USES}
        return type(name, (tuple,), declared | pending | {"__slots__": ()})


if TYPE_CHECKING:
    from typing import NamedTuple
else:

    class NamedTuple(metaclass=_Declaring):
        """The base in a record's declaration. The record itself derives only from `tuple`."""
