"""The settings that a timing error suggests are accepted when pasted into the file."""

import pytest

from mdcluster.config.errors import ConfigError
from mdcluster.config.settings import load_settings
from mdcluster.config.timing_repair import find_safe_timings
from mdcluster.core.timing import Timing


@pytest.mark.parametrize(
    "line", ["heartbeat_ms = 3000", "lease_ms = 20000", "io_lease_ms = 60000", "evict_ms = 400"]
)
def test_the_suggested_settings_are_accepted(tmp_path, line):
    path = tmp_path / "mdcluster.toml"
    path.write_text(f"[timing]\n{line}\n")
    with pytest.raises(ConfigError, match="set on every node: ") as error:
        load_settings(path)
    advice = str(error.value).partition("set on every node: ")[2]
    path.write_text("\n".join(["[timing]", line, *advice.split(", ")]))
    name, value = line.split(" = ")
    assert getattr(load_settings(path).timing, name) == int(value)


def test_a_property_of_the_hardware_is_never_suggested():
    assert set(find_safe_timings(Timing(write_deadline_ms=500_000), ["write_deadline_ms"])) == {
        "write_deadline_ms"
    }
