"""`/etc/mdcluster.toml`: defaults, every key, and the position of each error."""

from dataclasses import fields, replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.config.errors import ERRORS_MAX, SettingsError
from mdcluster.config.fencing import AgentSettings, FenceSettings
from mdcluster.config.fencing import find_conflicts as mistakes_of
from mdcluster.config.settings import (
    FILE_BYTES_MAX,
    DriverSettings,
    LogSettings,
    Paths,
    PolicySettings,
    ResyncSettings,
    Settings,
    load_settings,
    parse_settings,
)
from mdcluster.core.timing import Timing, allowed_range

FULL = """
[cluster]
name = "san-1"
[timing]
lease_ms = 1000
election_min_ms = 1100
election_max_ms = 1500
io_lease_ms = 1600
evict_ms = 2000
probe_deadline_ms = 3000
watchdog_ms = 10000
[paths]
state_dir = "/srv/state"
run_dir = "/srv/run"
[driver]
kind = "embedded"
members = ["/srv/img/*.img", "/srv/more"]
[policy]
local_fault = "leave"
[resync]
speed_max_kib = 200000
window_min_kib = 512
window_max_kib = 8192
[log]
format = "json"
level = "debug"
[fence]
watchdog = "/dev/watchdog"
order = ["watchdog", "agent"]
[fence.agent]
command = "/usr/sbin/fence_ipmilan"
deadline_ms = 30000
settle_ms = 0
verify = false
options = { lanplus = true, username = "admin" }
[fence.agent.nodes.a]
ip = "10.0.0.1"
power_wait = 4
[fence.agent.nodes]
b = { ip = "10.0.0.2" }
"""


AGENT = "[fence.agent]\ncommand = '/usr/sbin/fence_x'\n"
OVERSIZED_AGENT_OPTIONS = "[fence.agent.nodes.a]\n" + "".join(
    f"x{n} = '{'y' * 250}'\n" for n in range(20)
)


def errors_in(text: str | bytes) -> list[str]:
    """Return the errors in `text`, each prefixed with "line:column: " if the position is known."""
    with pytest.raises(SettingsError) as caught:
        parse_settings(text, "f")
    assert str(caught.value) == "\n".join(map(str, caught.value.errors))
    return [str(mistake).removeprefix("f:").lstrip() for mistake in caught.value.errors]


def test_an_empty_or_missing_file_gives_defaults(tmp_path: Path) -> None:
    assert parse_settings("") == Settings() == load_settings(tmp_path / "missing")
    assert Settings().cluster_name == "mdcluster"
    assert Settings().timing == Timing()


def test_every_section() -> None:
    assert parse_settings(FULL) == Settings(
        cluster_name="san-1",
        timing=Timing(
            lease_ms=1000,
            election_min_ms=1100,
            election_max_ms=1500,
            io_lease_ms=1600,
            evict_ms=2000,
            probe_deadline_ms=3000,
            watchdog_ms=10000,
        ),
        paths=Paths(Path("/srv/state"), Path("/srv/run"), Path("/srv/run"), Path("/srv/run/nbd")),
        driver=DriverSettings("embedded", ("/srv/img/*.img", "/srv/more")),
        policy=PolicySettings("leave"),
        resync=ResyncSettings(200000, 512, 8192),
        log=LogSettings("json", "debug"),
        fence=FenceSettings(
            Path("/dev/watchdog"),
            ("watchdog", "agent"),
            AgentSettings(
                Path("/usr/sbin/fence_ipmilan"),
                {"lanplus": "1", "username": "admin"},
                {"a": {"ip": "10.0.0.1", "power_wait": "4"}, "b": {"ip": "10.0.0.2"}},
                30_000,
                0,
                verify=False,
            ),
        ),
    )


def test_a_byte_order_mark_is_accepted() -> None:
    assert parse_settings(b"\xef\xbb\xbf[log]\nlevel = 'debug'").log.level == "debug"
    with pytest.raises(SettingsError, match=":1:2: unknown section"):
        parse_settings(b"\xef\xbb\xbf[timng]")


def test_directories_follow_the_run_directory_unless_given() -> None:
    paths = parse_settings('paths = {run_dir = "/r", lock_dir = "/l"}').paths
    assert (paths.lock_dir, paths.nbd_dir) == (Path("/l"), Path("/r/nbd"))


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("[timng]\nlease_ms = 3", "1:2: unknown section or key 'timng', did you mean 'timing'?"),
        ("lease_ms = 3", "1:1: unknown section or key 'lease_ms'"),
        ("[log]\n\n  levle = 'info'", "3:3: unknown key 'levle' in [log], did you mean 'level'?"),
        ("[log]\nlevel = 'warn'", '2:1: log.level: expected "debug" or'),
        ("[log]\nlevel = true", "found a boolean, true"),
        ("[timing]\nlease_ms = 1.5", "2:1: timing.lease_ms: expected an integer from 1 to 60000"),
        ("[timing]\nlease_ms = '5'", "found a string, '5'"),
        ("[timing]\nlease_ms = true", "found a boolean, true"),
        ("[timing]\nlease_ms = 0", "found an integer, 0"),
        ("[timing]\nlease_ms = 0x" + "f" * 5000, "found an integer of more than 64 bits"),
        ("timing.lease_ms = []", "1:8: timing.lease_ms: expected an integer from 1 to 60000"),
        ("[timing]\nlease_ms = 1979-05-27", "found a date or time, 1979-05-27"),
        ("[cluster]\nname = ''", "cluster.name: expected a name of up to 32"),
        ("[cluster]\nname = 'a b'", "found a string, 'a b'"),
        ("[paths]\nrun_dir = 'run'", "2:1: paths.run_dir: expected an absolute path"),
        ('[paths]\nrun_dir = "/a\\u0000"', "paths.run_dir: expected an absolute path"),
        ("[driver]\nkind = 'kernal'", 'driver.kind: expected "embedded" or "kernel"'),
        ("[driver]\nmembers = '/dev/sd*'", "driver.members: expected an array of up to 256"),
        ("[driver]\nmembers = ['/a', 'b']", "or 'partitions', in place of a string, 'b'; found"),
        ("[policy]\nlocal_fault = 'stay'", 'policy.local_fault: expected "fail" or "leave"'),
        ("[resync]\nwindow_max_kib = 512", "resync.window_min_kib = 1024 is above"),
        ("[fence]\nwatchdogs = '/dev/w'", "2:1: unknown key 'watchdogs' in [fence], did you mean"),
        ("[fence]\nwatchdog = 'w'", "2:1: fence.watchdog: expected an absolute path"),
        ("[fence]\nwatchdog = '/dev/w'", "2:1: fence.watchdog is /dev/w, but timing.watchdog_ms"),
        ("[timing]\nwatchdog_ms = 10000", "2:1: timing.watchdog_ms is 10000, so the other nodes"),
        ("[fence]\norder = ['agnet']", "not 'agnet', did you mean 'agent'? Found an array"),
        ("[fence]\norder = ['manual']", "not 'manual'; it always comes last"),
        ("[fence]\norder = ['process', 'process']", "expected each provider once"),
        ("[fence]\norder = 'process'", "fence.order: expected an array chosen from reboot, agent"),
        ("[fence]\norder = ['agent']", '2:1: fence.order names "agent", but there is no'),
        ("[fence]\norder = ['watchdog']", '2:1: fence.order names "watchdog", but there is no'),
        (
            "[fence]\norder = ['reboot']",
            '2:1: fence.order names "reboot", but that applies only to the kernel driver',
        ),
        ("fence = 1", "1:1: expected a section [fence], found an integer, 1"),
        ("[fence]\nagent = 1", "expected a section [fence.agent], found an integer, 1"),
        ("[fence.agent]\nverify = true", "1:2: fence.agent.command is missing"),
        ("[fence.agent]\ncommand = 'fence_x'", "fence.agent.command: expected an absolute path"),
        (
            "[fence.agent]\ncomand = '/x'\ncommand = '/x'",
            "2:1: unknown key 'comand' in [fence.agent]",
        ),
        (AGENT + "deadline_ms = 5", "fence.agent.deadline_ms: expected an integer from 100"),
        (AGENT + "status_interval_ms = 0", "status_interval_ms: expected an integer from 1000"),
        (
            "[timing]\nwatchdog_ms = 10000\n[fence]\nwatchdog = '/w'\n"
            + AGENT
            + "power_on_first = true",
            "power_on_first could resume a virtual machine",
        ),
        (AGENT + "verify = 1", "fence.agent.verify: expected true or false; found an integer"),
        (AGENT + "options = { action = 'on' }", "expected no option 'action'"),
        (AGENT + "options = { 'a b' = 'on' }", "expected names of options, not 'a b'"),
        (AGENT + "[fence.agent.nodes.a]\nx = ['hidden']", "printable characters, an integer or a"),
        (AGENT + '[fence.agent.nodes.a]\nx = "hidden\\n"', "for x; found a table"),
        (AGENT + "[fence.agent.nodes]\na = 'hidden'", "expected a table of up to 32 options"),
        (AGENT + OVERSIZED_AGENT_OPTIONS, "the options for a are longer than 3500 bytes in all"),
        ("log = 1", "1:1: expected a section [log], found an integer, 1"),
        ("[[log]]", "expected a section [log], found an array"),
        ("[log\n", "1:5: not TOML: "),
        ("x = 1\nx = 2", "2:6: not TOML: "),
        ("x = " + "[" * 20_000, "values are nested too deeply"),
        ("x = " + "9" * 5000, "not TOML: "),
        (b"[log]\n# \xff", "2:3: expected UTF-8 text"),
        ("#" * (FILE_BYTES_MAX + 1), "the file is longer than"),
    ],
)
def test_an_error_is_reported_with_its_position(text: str | bytes, told: str) -> None:
    found = errors_in(text)
    assert len(found) == 1
    assert told in found[0]
    if told[0].isdigit():
        assert found[0].startswith(told)


def test_all_errors_are_reported_at_once() -> None:
    found = errors_in(
        "a = 1\n[log]\nlevel = 1\nx = 2\n[timing]\nlease_ms = 'a'\nheartbeat_ms = -1\n"
    )
    assert [line.partition(": ")[0] for line in found] == ["1:1", "3:1", "4:1", "6:1", "7:1"]


def test_unsafe_timings_are_refused() -> None:
    found = errors_in("[log]\n[timing]\nlease_ms = 200\nsuspect_ms = 100\n")
    assert len(found) == 2
    assert found[0].startswith(
        "2:2: lease survives two lost heartbeats: 3 x heartbeat_ms = 750 <= "
    )
    assert found[1].startswith("2:2: suspicion tolerates a lost heartbeat: ")


def test_a_file_that_cannot_be_read(tmp_path: Path) -> None:
    with pytest.raises(SettingsError, match="cannot be read: Is a directory"):
        load_settings(tmp_path)
    with pytest.raises(SettingsError, match="cannot be read: No such file"):
        load_settings(tmp_path / "missing", required=True)


def render(settings: Settings) -> str:
    parts = {
        "cluster": {"name": settings.cluster_name},
        **{
            name: {f.name: getattr(getattr(settings, name), f.name) for f in fields(kind)}
            for name, kind in (
                ("timing", Timing),
                ("paths", Paths),
                ("driver", DriverSettings),
                ("policy", PolicySettings),
                ("resync", ResyncSettings),
                ("log", LogSettings),
            )
        },
    }
    lines = []
    for section, values in parts.items():
        lines.append(f"[{section}]")
        for key, value in values.items():
            if isinstance(value, tuple):
                shown = f"[{', '.join(map(repr, value))}]"
            else:
                shown = str(value).lower() if isinstance(value, int) else f'"{value}"'
            lines.append(f"{key} = {shown}")
    return "\n".join(lines)


paths = st.from_regex(r"(/[a-z0-9_-]{1,9}){1,4}", fullmatch=True)


@given(
    name=st.from_regex(r"[A-Za-z0-9][A-Za-z0-9._-]{0,31}", fullmatch=True),
    directories=st.tuples(paths, paths, paths, paths),
    members=st.lists(paths, max_size=5),
    speed=st.integers(0, 1 << 30),
    retry=st.integers(1, 2000),
)
def test_rendered_settings_read_back(
    name: str, directories: tuple[str, str, str, str], members: list[str], speed: int, retry: int
) -> None:
    settings = Settings(
        cluster_name=name,
        timing=replace(Timing(), retry_min_ms=retry),
        paths=Paths(*map(Path, directories)),
        driver=DriverSettings(members=tuple(members)),
        resync=ResyncSettings(speed_max_kib=speed),
    )
    assert parse_settings(render(settings)) == settings


KEYS = [
    "[timing]",
    "[log]",
    "[paths]",
    "lease_ms",
    "level",
    "=",
    "state_dir",
    ".",
    "[",
    "]",
    "{",
    "}",
]
token_mixtures = st.lists(
    st.sampled_from([*KEYS, "\n", '"', "'", '"""', "1", "-", ":", "1979-05-27", "\\", "\0", "inf"])
).map("".join)


@given(st.one_of(st.binary(max_size=200), st.text(max_size=200), token_mixtures))
def test_any_input_is_settings_or_an_error(data: bytes | str) -> None:
    try:
        parse_settings(data)
    except SettingsError as error:
        assert 1 <= len(error.errors) <= ERRORS_MAX


@given(
    st.sampled_from([f.name for f in fields(Timing)]),
    st.integers(-(2**70), 2**70),
)
def test_a_timing_of_any_size(name: str, value: int) -> None:
    try:
        settings = parse_settings(f"[timing]\n{name} = {value}\n")
    except SettingsError as error:
        assert error.errors[0].line in (1, 2)
    else:
        low, high = allowed_range(name)
        assert low <= getattr(settings.timing, name) <= high


def test_no_message_repeats_an_option_of_an_agent() -> None:
    for value in ("['hidden']", '"hidden\\n"', f"'{'hidden' * 100}'"):
        for table in ("[fence.agent.options]", "[fence.agent.nodes.a]"):
            (told,) = errors_in(f"{AGENT}{table}\nx = {value}")
            assert "hidden" not in told


@pytest.mark.parametrize(
    ("fencing", "kind", "order"),
    [
        (FenceSettings(), "embedded", ("process",)),
        (FenceSettings(), "kernel", ("reboot",)),
        (
            FenceSettings(Path("/w"), None, AgentSettings(Path("/a"))),
            "kernel",
            ("reboot", "agent", "watchdog"),
        ),
        (
            FenceSettings(Path("/w"), None, AgentSettings(Path("/a"))),
            "embedded",
            ("process", "agent", "watchdog"),
        ),
        (FenceSettings(Path("/w"), ("watchdog",)), "kernel", ("watchdog",)),
        (FenceSettings(None, ()), "kernel", ()),
    ],
)
def test_the_order_follows_the_driver_unless_given(
    fencing: FenceSettings, kind: str, order: tuple[str, ...]
) -> None:
    assert fencing.providers(kind) == order
    timing = Timing(watchdog_ms=10_000 if fencing.watchdog else 0)
    assert list(mistakes_of(fencing, timing, kind)) == []


def test_process_fencing_is_refused_with_the_kernel_driver() -> None:
    ((section, key, text),) = mistakes_of(FenceSettings(None, ("process",)), Timing(), "kernel")
    assert (section, key) == ("fence", "order")
    assert "kernel arrays keep running" in text


def test_a_configured_agent_must_be_in_the_fence_order() -> None:
    told = [
        text
        for _, _, text in mistakes_of(
            FenceSettings(None, (), AgentSettings(Path("/a"))), Timing(), ""
        )
    ]
    assert told == ['fence.agent is set, but fence.order does not name "agent"']


@pytest.mark.parametrize("form", ["{} = 1", "[{}]", "[[{}]]", "x = {{ y = 1, {} = 1 }}"])
@pytest.mark.parametrize("part", ["a", '""', "'.' "])
def test_a_key_of_very_many_parts_is_refused_before_it_is_parsed(form, part):
    with pytest.raises(SettingsError, match=r":2: a key has more than 32 parts$"):
        parse_settings("\n" + form.format(".".join([part] * 12_000)))


@pytest.mark.parametrize("value", ["2", "99", "0.6", "false", "'6'"])
def test_a_level_that_cannot_be_held_is_refused(value):
    with pytest.raises(SettingsError, match="expected a level from 3 to"):
        parse_settings(f"[policy]\nfeature_level_max = {value}\n")


@pytest.mark.parametrize("value", ["true", "'data'", "['*']"])
def test_the_repair_after_a_crash_is_skipped_only_for_named_arrays(value):
    named = parse_settings("[resync]\nskip_crash_repair = ['data']")
    assert named.resync.skip_crash_repair == ("data",)
    with pytest.raises(SettingsError, match="names of single arrays"):
        parse_settings(f"[resync]\nskip_crash_repair = {value}")


def test_a_doubtful_abort_is_trusted_only_on_named_disks():
    def parsed(value):
        return parse_settings(f"[fence]\npreempt_abort = {value}").fence.preempt_abort

    assert [*map(parsed, ("true", "false", "['/dev/a']"))] == [None, False, ("/dev/a",)]
    with pytest.raises(SettingsError, match="single disks"):
        parsed("['/dev/sd*']")


def test_error_gates_cannot_be_switched_off():
    assert parse_settings("[driver]\nerror_gate = true") == parse_settings("")
    with pytest.raises(SettingsError, match=r":2:.*always have error gates; remove this line"):
        parse_settings("[driver]\nerror_gate = false")
