"""A public class name has one meaning in the source, so that a search finds one definition."""

import re
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).parents[3]


def test_no_public_class_name_is_defined_twice():
    files_by_name = defaultdict(list)
    for top in ("mdcluster", "daemon", "tools"):
        for file in (ROOT / top).rglob("*.py"):
            for name in re.findall(r"^class ([A-Z]\w*)", file.read_text(), re.MULTILINE):
                files_by_name[name].append(str(file.relative_to(ROOT)))
    repeated = {name: files for name, files in files_by_name.items() if len(files) > 1}
    assert repeated == {}, "give one class of each pair a more specific name"
