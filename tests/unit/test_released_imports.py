"""Programs written against a release keep their imports."""

import json
from importlib import import_module
from pathlib import Path

from mdcluster.aliases import MOVED

NAMES = Path(__file__).parents[1] / "fixtures/bb6213a/imports.json"


def test_every_public_name_is_still_importable():
    modules = json.loads(NAMES.read_text())
    missing = [
        f"{module}.{name}"
        for module, names in modules.items()
        for name in names.split()
        if not hasattr(import_module(module), name)
    ]
    assert missing == []


def test_old_and_new_path_give_one_module():
    for old, new in MOVED.items():
        assert import_module(old) is import_module(new)
        assert import_module(new).__spec__.name == new
