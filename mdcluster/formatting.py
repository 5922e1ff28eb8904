"""Formatting of names, times and sizes for output. This module must stay quick to import."""

import time
from typing import Final

_EXCERPT_MAX_CHARS: Final = 80
_UNITS: Final = ((1 << 31, "M", 20, 10**6), (1 << 41, "G", 30, 10**9), (None, "T", 40, 10**12))


def printable(text: str) -> str:
    """Escape unprintable characters, so that a name read from a disk cannot control a terminal."""
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape", "surrogatepass").decode()
        for char in text
    )


def excerpt(text: str) -> str:
    """Shorten a user's input and escape all but ASCII, so that a message can quote it."""
    cut = text if len(text) <= _EXCERPT_MAX_CHARS else text[: _EXCERPT_MAX_CHARS - 3] + "..."
    return ascii(cut)[1:-1]


def plural(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def shell_value(text: str) -> str:
    """Quote the value of a KEY=value line so that it is safe to `eval`. Unlike `shlex.quote`, leave
    non-ASCII letters unquoted, so that ordinary values match mdadm's output byte for byte."""
    text = printable(text)
    if all(char.isalnum() or char in "@%+=:,./-_" for char in text):
        return text
    return "'" + text.replace("'", "'\\''") + "'"


def format_utc(time_s: float) -> str:
    """Format seconds since the epoch as `2026-01-31T12:00:00.000Z`."""
    whole = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time_s))
    return f"{whole}.{int(time_s * 1000) % 1000:03d}Z"


def format_local(time_s: int, pattern: str = "") -> str:
    """Format a local time by `pattern`, else like C's ctime(), or as a number if out of range."""
    try:
        local = time.localtime(time_s)
        return time.strftime(pattern, local) if pattern else time.asctime(local)[:24]
    except OverflowError, ValueError, OSError:
        return str(time_s)


def _size_in_units(size_bytes: int) -> tuple[str, int, int]:
    """Return mdadm's unit letter, and the size in hundredths of the binary and decimal unit."""
    limit_unit = next(unit for unit in _UNITS if unit[0] is None or size_bytes < unit[0])
    _, letter, shift, decimal = limit_unit
    binary = (size_bytes * 200 // (1 << shift) + 1) // 2
    return letter, binary, (size_bytes // (decimal // 200) + 1) // 2


def _format_hundredths(value: int) -> str:
    return f"{value // 100}.{value % 100:02d}"


def human_size(size_bytes: int) -> str:
    """Format a size as mdadm does, like ` (64.00 MiB 67.11 MB)`. Return '' below 5000 KiB."""
    if size_bytes < 5000 * 1024:
        return ""
    letter, binary, decimal = _size_in_units(size_bytes)
    return f" ({_format_hundredths(binary)} {letter}iB {_format_hundredths(decimal)} {letter}B)"


def human_size_brief(size_bytes: int, *, binary: bool = False) -> str:
    """Format a size like `67.11MB`, or like `64.00MiB` if `binary`. Return '' below 5000 KiB."""
    if size_bytes < 5000 * 1024:
        return ""
    letter, in_binary, decimal = _size_in_units(size_bytes)
    return (
        f"{_format_hundredths(in_binary)}{letter}iB"
        if binary
        else f"{_format_hundredths(decimal)}{letter}B"
    )


def sync_budget_text(total_speed_kib: int, syncs_max: int, parallel: bool) -> str:
    speed = f"{total_speed_kib} KiB/s in all" if total_speed_kib else "no total speed limit"
    count = f"at most {syncs_max} at once" if syncs_max else "any number at once"
    return f"{speed}, {count}, {'in parallel' if parallel else 'in turns'} on a shared disk"
