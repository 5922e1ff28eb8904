"""Compares the transcripts of two commits. New verbs, new JSON fields and wording do not count."""

import re
import sys
from concurrent.futures import ThreadPoolExecutor

from tests import released
from tests.transcript.recording import start_recording

FOR_PEOPLE = ("out", "err")
VARYING = re.compile(
    r".*[._](ms|ms_left|s|us|time|version|term|seq|epoch|events|address|checksum|pid|links)"
    r"|.*\.(feature_level|boot_id|waiting|latencies|slots_dirty|serving|proof)"
    r"|.*\.(entries\[\d+\]\.number|slots\[\d+\]\.node)"
)
"""The JSON fields whose values change with each run or release. Only their types are compared."""
UUID = re.compile(r"(?:[0-9a-f][:-]?){31}[0-9a-f]")


def record(base, old_commit, new_commit=None):
    """Return both transcripts. Without `new_commit`, the second is that of the working tree."""
    with ThreadPoolExecutor(8) as pool:
        new, old = (
            start_recording(pool, base / name, _python(base / name / "code", commit))
            for name, commit in (("new", new_commit), ("old", old_commit))
        )
        return [{k: v for part in parts for k, v in part.result().items()} for parts in (old, new)]


def _python(target, commit):
    return released.install(target, commit, "0.0") if commit else [sys.executable]


def differences(old, new):
    for row, facts in old.items():
        if row not in new:
            yield f"{row}: is gone"
            continue
        for name in (name for name in facts if name not in FOR_PEOPLE):
            was, now = facts[name], new[row].get(name)
            if name == "json":
                yield from _json_differences(f"{row}: json", was, now)
            elif was != now:
                yield f"{row}: {name}: {was} -> {now}"


def _json_differences(path, old, new):
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            if key in new:
                yield from _json_differences(f"{path}.{key}", value, new[key])
            elif key != "pending":  # It is there only if another node was slower.
                yield f"{path}.{key}: is gone"
    elif isinstance(old, list) and isinstance(new, list) and not VARYING.fullmatch(path):
        if len(old) != len(new):
            yield f"{path}: {len(old)} items -> {len(new)}"
        for number, pair in enumerate(zip(old, new, strict=False)):
            yield from _json_differences(f"{path}[{number}]", *pair)
    elif (was := _stable(path, old)) != (now := _stable(path, new)):
        yield f"{path}: {was} -> {now}"


def _stable(path, value):
    is_sentence = isinstance(value, str) and (" " in value or path.endswith(".text"))
    if is_sentence or VARYING.fullmatch(path):
        return type(value).__name__
    # An array alternates between these two states by itself.
    value = "clean" if value == "active" else value
    return UUID.sub("UUID", repr(value))
