"""One fuzzing process: `python -m tests.fuzz.worker TARGET [libFuzzer flags] CORPUS|INPUT`."""

import sys

import atheris

with atheris.instrument_imports(include=["mdcluster"]):
    from tests.fuzz.targets import TARGETS

target = TARGETS[sys.argv.pop(1)]
atheris.Setup(sys.argv, target.run)
atheris.Fuzz()
