"""Converts the man pages to Markdown, for readers who have not installed them.

`make generated` runs this. It knows only the requests that our pages use, and fails on any other.
"""

import re
from collections.abc import Iterator
from pathlib import Path

FOLDER = Path(__file__).parents[1] / "docs/man"
_QUOTE = '"'
_ESCAPES = {"\\-": "-", "\\(dq": '"', "\\(aq": "'", "\\&": "", "\\e": "\\"}


def generated_files() -> dict[Path, str]:
    return {Path(f"{page}.md"): markdown(page) for page in sorted(FOLDER.glob("*.[58]"))}


def markdown(page: Path) -> str:
    text = re.sub(r"\\(\(..|.)", lambda found: _ESCAPES[found[0]], page.read_text())
    head = f"# {page.stem}({page.suffix[1:]})\n\n"
    note = f"<!-- Made by `make generated` from {page.name}; do not edit. -->\n\n"
    body = "\n".join(_lines(iter(text.splitlines())))
    return head + note + re.sub(r"\n{3,}", "\n\n", body).strip() + "\n"


def _lines(lines: Iterator[str]) -> Iterator[str]:
    indent = ""
    for line in lines:
        request, _, text = line.partition(" ")
        if request in (".SH", ".SS", ".PP", ".br"):
            indent = ""
            mark = {".SH": "## ", ".SS": "### "}.get(request, "")
            yield f"\n{mark}{_escape(text)}\n"
        elif request == ".TP":
            indent = "  "
            yield f"\n* {_inline(next(lines))}\n"
        elif request == ".nf":
            block = (one for one in iter(lines.__next__, ".fi") if one not in (".RS", ".RE"))
            yield from ("```", *block, "```")
        elif request not in (".TH", ".nh", ".ad"):
            yield indent + _inline(line)


def _inline(line: str) -> str:
    request, _, text = line.partition(" ")
    if request == ".B":
        return f"`{text[1:-1] if text.startswith(_QUOTE) else text}`"
    if request == ".BR":
        name, _, rest = text.rpartition(" ")
        name = name.strip(_QUOTE)
        if (FOLDER / (page := f"{name}.{rest[1:2]}")).exists():
            return f"[{name}{rest[:3]}]({page}.md){rest[3:]}"
        return f"`{name}`{_escape(rest)}"
    if line.startswith("."):
        raise ValueError(f"unknown request: {line}")
    return _escape(line)


def _escape(text: str) -> str:
    """Escape inline markup, and a line's beginning that Markdown would take for a list."""
    text = re.sub(r"[\\`*<~]|(?<!\w)_|^[#>]|^[-+](?= )", r"\\\g<0>", text)
    return re.sub(r"^(\d+)([.)] )", r"\1\\\2", text)


if __name__ == "__main__":
    for path, content in generated_files().items():
        path.write_text(content)
