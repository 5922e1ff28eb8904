"""Validation of the tools' JSON output against the schemas in `docs/json`."""

from __future__ import annotations

import json
from functools import cache
from pathlib import Path

from jsonschema import Draft202012Validator

FOLDER = Path(__file__).parents[3] / "docs/json"


def names() -> list[str]:
    return sorted(path.stem for path in FOLDER.glob("*.json"))


def _forbid_unknown_fields(node):
    """Forbid undocumented fields in our own output, although the published schemas allow them."""
    if "properties" in node and "type" in node:
        node.setdefault("additionalProperties", False)
    return node


@cache
def _validator(name: str) -> Draft202012Validator:
    schema = json.loads(
        (FOLDER / f"{name}.json").read_text(encoding="utf-8"), object_hook=_forbid_unknown_fields
    )
    Draft202012Validator.check_schema(schema)
    return Draft202012Validator(schema)


def check(name: str, document: object) -> None:
    """Assert that `document` matches `docs/json/NAME.json`. A failure lists every violation."""
    errors = _validator(name).iter_errors(document)
    found = [f"{error.json_path}: {error.message[:300]}" for error in errors]
    assert found == [], "\n".join(found)
