"""Further steps, one module for each rule about copies.

A step is a function that takes the walk's `Steps`. Each module lists its steps in `WEIGHTS`.
"""

from importlib import import_module
from pkgutil import iter_modules


def weights():
    modules = (import_module(f"{__name__}.{one.name}") for one in iter_modules(__path__))
    return {step: weight for module in modules for step, weight in module.WEIGHTS.items()}
