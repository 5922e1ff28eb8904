"""Uses each record type of an `api.txt.xz` with the standard library, and prints what works."""

import copy
import lzma
import pickle
import pkgutil
import sys
from contextlib import suppress
from dataclasses import asdict, fields, is_dataclass, replace
from typing import get_type_hints


def as_dict(record):
    return asdict(record) if is_dataclass(record) else record._asdict()


def columns(cls):
    return [field.name for field in fields(cls)] if is_dataclass(cls) else list(cls._fields)


def is_frozen(record):
    for name, value in as_dict(record).items():
        with suppress(AttributeError, TypeError):
            setattr(record, name, value)
            return False
    return True


def matches_in_order(record):
    return type(record)(*(getattr(record, name) for name in record.__match_args__)) == record


USES = {
    "copy": lambda record: as_dict(copy.copy(record)) == as_dict(record),
    "deepcopy": lambda record: as_dict(copy.deepcopy(record)) == as_dict(record),
    "pickle": lambda record: as_dict(pickle.loads(pickle.dumps(record))) == as_dict(record),
    "replace": lambda record: replace(record) == record,
    "rebuild": lambda record: (
        type(record)(**{x: getattr(record, x) for x in as_dict(record)}) == record
    ),
    "hash": lambda record: record in {record},
    "columns": lambda record: columns(type(record)) == list(as_dict(record)),
    "types": lambda record: {f.name for f in fields(record)} <= {*get_type_hints(type(record))},
    "match": matches_in_order,
    "frozen": is_frozen,
}

with lzma.open(sys.argv[1], "rt") as lines:
    constructors = [line.strip(")\n").split("(") for line in lines if "(" in line]
for path, parameters in constructors:
    try:
        cls = pkgutil.resolve_name(path)
    except ImportError:  # One release's etcd client needs another library.
        continue
    if not isinstance(cls, type) or not (is_dataclass(cls) or hasattr(cls, "_fields")):
        continue
    names = [word for word in parameters.split(", ") if word.isidentifier()]  # without a default
    with suppress(Exception):  # A few classes check their values.
        record = cls(**{name: number for number, name in enumerate(names, start=1)})
        for name in as_dict(record):
            if not name.startswith("_"):
                print(path, "has", name)
        for use, works in USES.items():
            with suppress(Exception):
                if works(record):
                    print(path, use)
