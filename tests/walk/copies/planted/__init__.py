"""Scripts that each remove one rule from a daemon before it starts. The walk must then fail."""

from pkgutil import iter_modules

NAMES = [one.name for one in iter_modules(__path__)]
