"""Adding released names and keywords to a loaded module, from its rows in `tables.py`."""

import sys
from collections.abc import Callable, Mapping
from copy import copy
from enum import Enum
from functools import wraps
from importlib import import_module
from importlib.util import find_spec
from operator import attrgetter
from types import FunctionType, ModuleType
from typing import Any

from mdcluster.compat import tables

_CO_COROUTINE = 0x80  # as in `inspect`, which imports slowly


def add_old_names(module: ModuleType, rows: str) -> None:
    keywords, names, moved = [], {}, {}
    members: dict[str, dict[str, str]] = {}
    for row in rows.split():
        old, _, new = row.partition("=")
        if row.startswith("+"):
            continue  # The import hook loads the shims.
        if "@" in row:
            _decorate(module, *row.replace(":", "@").split("@"))
        elif "(" in row:
            keywords.append(row[:-1].split("("))
        elif "." in old:
            owner, _, old = old.partition(".")
            members.setdefault(owner, {})[old] = new
        elif ":" in new:
            moved[old] = new
        else:
            names[old] = new
    for path, pairs in keywords:  # These come first, so that an alias gets the wrapped function.
        owner, _, name = path.rpartition(".")
        renamed = dict(pair.split("=") for pair in pairs.split(","))
        accept_keywords(getattr(module, owner) if owner else module, name, renamed)
    for owner, renamed in members.items():
        add_old_members(getattr(module, owner), renamed)
    vars(module).update({old: getattr(module, new) for old, new in names.items()})
    _restore_class_names(module, names)
    if names or moved:
        _forward_assignments(module, names | moved)
    _add_lazy_names(module, moved)
    if "__all__" in vars(module):
        vars(module)["__all__"] = [*module.__all__, *names, *moved]


def _decorate(module: ModuleType, path: str, shim: str, decorator: str) -> None:
    cls, _, name = path.rpartition(".")
    owner = getattr(module, cls) if cls else module
    decorate = getattr(import_module(f"mdcluster.compat.{shim}"), decorator)
    setattr(owner, name, decorate(getattr(owner, name)))


def _restore_class_names(module: ModuleType, renamed: Mapping[str, str]) -> None:
    """Give classes their released `__name__`, by which programs tell effects and messages apart."""
    old_names = {new: old for old, new in renamed.items()}
    for name, value in vars(module).items():
        if isinstance(value, type) and value.__module__ == module.__name__:
            value.__name__ = old_names.get(name, vars(value).get("TAG", value.__name__))


def _forward_assignments(module: ModuleType, renamed: Mapping[str, str]) -> None:
    """Let a program change a constant or a function by assigning to its old name."""

    class Forwarding(ModuleType):
        def __setattr__(self, name: str, value: object) -> None:
            super().__setattr__(name, value)
            if name in renamed and not isinstance(value, ModuleType):
                home, _, new = renamed[name].rpartition(":")
                vars(import_module(f"mdcluster.{home}") if home else self)[new or name] = value

    module.__class__ = Forwarding


def _add_lazy_names(module: ModuleType, moved: Mapping[str, str]) -> None:
    """Serve the names that moved away, and those that the module used to import. They are
    imported only when used, since their modules may import this one."""
    own = vars(module).get("__getattr__")
    exported = vars(module).get("__all__", ())

    def attribute(name: str) -> Any:
        if own and name in exported:
            return own(name)
        if name == "__all__":  # for `import *`
            return [name for name in (*vars(module), *moved) if not name.startswith("_")]
        if name not in moved:
            return _formerly_imported(module, name)
        home, _, new = moved[name].partition(":")
        return getattr(import_module(f"mdcluster.{home}"), new or name)

    vars(module)["__getattr__"] = attribute


def _formerly_imported(module: ModuleType, name: str) -> Any:
    missing = AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
    if name.startswith("_") or (
        "__path__" in vars(module) and find_spec(f"{module.__name__}.{name}")
    ):
        raise missing  # `from package import module` then goes on to import it.
    path = module.__name__.removeprefix("mdcluster.")
    paths = [path, *(old for old, new in tables.MODULES.items() if new == path)]
    try:
        return import_module("mdcluster.compat.imported").find(paths, name)
    except KeyError:
        raise missing from None


def accept_keywords(owner: Any, name: str, renamed: Mapping[str, str]) -> None:
    """Let a function or method also take the old keywords in `renamed`."""
    found = vars(owner).get(name) or getattr(owner, name)
    kind = type(found) if isinstance(found, staticmethod | classmethod) else None
    function: Callable[..., Any] = found.__func__ if kind else found

    def call(*args: Any, **named: Any) -> Any:
        return function(*args, **_with_new_keywords(named, renamed))

    async def call_async(*args: Any, **named: Any) -> Any:
        return await call(*args, **named)

    is_async = isinstance(function, FunctionType) and function.__code__.co_flags & _CO_COROUTINE
    wrapper = wraps(function)(call_async if is_async else call)
    old_keywords = {**getattr(function, "old_keywords", {}), **renamed}
    vars(wrapper).update(old_keywords=old_keywords, __wrapped__=_Wrapped(function, old_keywords))
    setattr(owner, name, kind(wrapper) if kind else wrapper)


def _with_new_keywords(named: dict[str, Any], renamed: Mapping[str, str]) -> dict[str, Any]:
    # The new keyword wins, because `dataclasses.replace` also passes the old one.
    return {new: named.pop(old) for old, new in renamed.items() if old in named} | named


class _Wrapped:
    """Gives `inspect` a signature that binds the old keywords too, as `create_autospec` needs."""

    def __init__(self, function: Callable[..., Any], renamed: Mapping[str, str]) -> None:
        self.__wrapped__, self._renamed = function, renamed

    def __call__(self, /, *args: Any, **named: Any) -> Any:
        return self.__wrapped__(*args, **named)

    @property
    def __signature__(self) -> object:
        from inspect import Signature, signature  # noqa: PLC0415

        renamed, present = self._renamed, signature(self.__wrapped__)

        class EitherKeyword(Signature):
            def bind(self, /, *args: Any, **named: Any) -> Any:
                return super().bind(*args, **_with_new_keywords(named, renamed))

        parameters = list(present.parameters.values())
        return EitherKeyword(parameters, return_annotation=present.return_annotation)


def add_old_members(cls: type, renamed: Mapping[str, str]) -> None:
    """Give a class its old attributes. A new name may be a dotted path through its parts."""
    fields = getattr(cls, "_fields", None) or getattr(cls, "__dataclass_fields__", ())
    if old_fields := {old: new for old, new in renamed.items() if new in fields}:
        for name in ("__new__", "_replace") if issubclass(cls, tuple) else ("__init__",):
            accept_keywords(cls, name, old_fields)
        _restore_field_names(cls, {new: old for old, new in old_fields.items()})
    methods = {}
    for old, new in renamed.items():
        found = next((vars(base)[new] for base in cls.__mro__ if new in vars(base)), None)
        if issubclass(cls, Enum) and new in cls.__members__:
            setattr(cls, old, cls[new])
            cls._member_map_[old] = cls[new]
        elif isinstance(found, FunctionType | staticmethod | classmethod) and new not in fields:
            setattr(cls, old, found)
            methods[old] = new
        else:
            setattr(cls, old, _FieldAlias(new) if new in fields else _Forwarder(new))
    if methods and not issubclass(cls, Enum):
        _redirect_overrides(cls, methods)


def _restore_field_names(cls: Any, old_names: Mapping[str, str]) -> None:
    """Make `fields`, `asdict`, `_fields` and `_asdict` all give the released names."""
    if issubclass(cls, tuple):
        cls._fields = tuple(old_names.get(name, name) for name in cls._fields)
    else:
        hints = cls.__annotations__  # The codec looks up each field's type here.
        hints.update({old: hints[new] for new, old in old_names.items() if new in hints})
        cls.__dataclass_fields__ = _Fields(cls.__dataclass_fields__, old_names)


class _Fields:
    """A dataclass's fields. A subclass inherits the present names, which hold the values."""

    def __init__(self, present: dict[str, Any], old_names: Mapping[str, str]) -> None:
        self._present, self._released = present, {}
        for name, field in present.items():
            renamed = self._released[old_names.get(name, name)] = copy(field)
            renamed.name = old_names.get(name, name)

    def __get__(self, instance: object, owner: type) -> dict[str, Any]:
        is_inheriting = sys._getframe(1).f_code.co_name == "_process_class"  # of `dataclasses`
        return self._present if is_inheriting else self._released


class _Forwarder:
    """An attribute that stands for another, which `path` names."""

    def __init__(self, path: str) -> None:
        self._path, self._get = path, attrgetter(path)

    def __get__(self, instance: object, owner: type) -> Any:
        return getattr(owner, self._path, self) if instance is None else self._get(instance)

    def __set__(self, instance: object, value: object) -> None:
        part, _, name = self._path.rpartition(".")
        setattr(attrgetter(part)(instance) if part else instance, name, value)


class _FieldAlias(_Forwarder):
    def __set__(self, instance: object, value: object) -> None:
        # `copy` and `pickle` fill frozen records. A frozen class has refused any other assignment.
        object.__setattr__(instance, self._path, value)


def _redirect_overrides(cls: Any, methods: Mapping[str, str]) -> None:
    """Make mdcluster call a subclass's method that overrides an old name."""

    def on_subclass(subclass: Any, /, **options: Any) -> None:
        super(cls, subclass).__init_subclass__(**options)
        for old, new in methods.items():
            if old in vars(subclass) and new not in vars(subclass):
                setattr(subclass, new, vars(subclass)[old])

    cls.__init_subclass__ = classmethod(on_subclass)
