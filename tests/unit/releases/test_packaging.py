"""The files that the Debian package ships. `tests/vm/test_package.py` tests its installation."""

import re
from pathlib import Path

from mdcluster import hostfiles
from mdcluster.config.settings import parse_settings

ROOT = Path(__file__).parents[3]


def test_the_package_has_the_projects_version():
    version = re.search(r"^version = (.*)", (ROOT / "setup.cfg").read_text(), re.M)[1]
    assert (ROOT / "debian/changelog").read_text().startswith(f"mdcluster ({version})")


def test_every_shared_file_has_a_target(tmp_path):
    shared = set(hostfiles.SHARE_DIR.glob("*/*")) - set(hostfiles.SHARE_DIR.glob("man/*.md"))
    assert set(dict(hostfiles.files_to_install(tmp_path))) == shared


def test_the_example_settings_work_with_and_without_comments():
    text = (hostfiles.SHARE_DIR / "examples/mdcluster.toml").read_text()
    assert parse_settings(text).driver.kind == "kernel"
    assert parse_settings(re.sub(r"(?m)^#(?=\w)", "", text)).metrics.listen.port == 17947
