"""The doctor's advice, and `--fix` on a directory that stands for a host."""

import io
import json
import os
import sys
from types import SimpleNamespace

import pytest

from mdcluster.config.settings import parse_settings
from mdcluster.control.json_records import to_json
from mdcluster.control.provision import CommandResult, ConfigFile, HostSurvey
from mdcluster.core.model.hazards import FenceHazard
from mdcluster.daemon import host_changes
from mdcluster.daemon.checks import advice as advice_module
from mdcluster.daemon.checks import host as host_checks
from mdcluster.daemon.provision import remedies
from mdcluster.daemon.provision.host import LocalHost
from mdcluster.daemon.tuning import apply
from mdcluster.fence.reservations import power_loss
from mdcluster.fence.reservations.power_loss import KeyPersistence
from mdcluster.host import blockdev
from mdcluster.tools import mdcadm
from mdcluster.tools.setup import steps
from mdcluster.tools.setup.hosts import HostSession, Sessions
from tests.unit.tools import schemas

LUN = "sys/port/target/lun"
GATES = "sys/module/dm_multipath/parameters/queue_if_no_path_timeout_secs"
ISCSI = "sys/port/iscsi_session/1/recovery_tmo"
FC = "sys/port/fc_remote_ports/1"
NVME = f"{LUN}/nvme0"
PANIC = "proc/sys/kernel/panic_on_warn"
MULTIPATH = {"sys/disk/dm/uuid": "mpath-36001", f"{LUN}/vendor": "NETAPP", f"{LUN}/model": "LUN C"}
UNSAFE = {ISCSI: "120", GATES: "30"}


class Host(HostSession):
    """A session that calls `LocalHost` directly. Commands are recorded instead of being run."""

    def __init__(self, root):
        self.root, self.name, self.commands, self.results = root, "a", [], {}
        self.survey = HostSurvey("a", node="a", has_state=True, running=True)
        self.local = LocalHost(root / "mdcluster.toml", root / "clusterips", "a")
        self.toml = f"[paths]\nstate_dir='{root}'\nrun_dir='{root}'\n"
        self.toml += "[driver]\nkind='kernel'\nmembers=[]\n"
        self.put({"mdcluster.toml": self.toml, "clusterips": "127.0.0.1 a", "disk": "member"})
        self.put({"members.json": json.dumps({"uuid": f"{root}/disk"}), f"{LUN}/wwid": "naa.6001"})
        (root / "sys/disk").mkdir()
        (root / "sys/disk/device").symlink_to(root / LUN)

    def put(self, files):
        for name, text in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)
        self.config_texts = {file: self.local.read(file) for file in ConfigFile}

    def values(self, *names):
        return [blockdev.read_attribute(self.root, name) for name in names]

    def written(self):
        return {x.name: x.read_text() for x in self.root.glob("etc/**/*") if x.is_file()}

    def call(self, op, **args):
        return to_json(getattr(self.local, op)(**args))

    def run(self, command):
        self.commands.append(command[-1])
        doctor = '{"verdict": "", "examined": [], "findings": []}'
        return self.results.get(command[-1], CommandResult(0, doctor, ""))

    def advice(self, settings=""):
        return "\n".join(x.text for x in advice_module.advice(parse_settings(self.toml + settings)))


@pytest.fixture
def host(tmp_path, monkeypatch):
    made = Host(tmp_path)
    monkeypatch.setattr(blockdev, "sysfs_dir", lambda _: tmp_path / "sys/disk")
    for module in (advice_module, host_checks):
        monkeypatch.setattr(module, "kernel_version", lambda: (6, 12))
    monkeypatch.setattr(host_checks, "ROOT", tmp_path)
    monkeypatch.setattr(host_changes, "run", made.run)
    monkeypatch.setattr(Sessions, "open", lambda *_: made)
    monkeypatch.setattr(remedies, "scan_device", lambda _: SimpleNamespace(member_ids=(1, 2)))
    return made


def fix(*words):
    return mdcadm.main(["--doctor", "--fix", *words])


@pytest.mark.parametrize(
    ("files", "wait"),
    [
        ({ISCSI: "120"}, "for 120 s"),
        ({ISCSI: "off"}, "for ever"),
        ({ISCSI: "5"}, ""),
        ({f"{FC}/fast_io_fail_tmo": "off", f"{FC}/dev_loss_tmo": "60"}, "for 60 s"),
        ({f"{FC}/fast_io_fail_tmo": "off", f"{FC}/dev_loss_tmo": "30"}, ""),
        ({f"{NVME}/fast_io_fail_tmo": "off", f"{NVME}/ctrl_loss_tmo": "off"}, "for ever"),
        ({f"{NVME}/fast_io_fail_tmo": "5", f"{NVME}/ctrl_loss_tmo": "off"}, ""),
    ],
)
def test_a_long_transport_timeout_is_found_and_cured(host, files, wait):
    host.put(files | {f"{NVME}/subsysnqn": "nqn.box"})
    assert (wait in host.advice()) if wait else not host.advice()
    assert fix("--yes") == 0
    assert not host.advice() and len(host.written()) == bool(wait)


@pytest.mark.parametrize(
    ("fail_fast", "loss", "stalls", "cured"),
    [
        ("off", "600", True, "15"),
        ("off", "30", False, "15"),  # The cure must not leave the I/O waiting for ever.
        ("20", "600", False, "15"),  # The daemon takes its own timeout back when it exits.
        ("2", "600", False, "2"),
    ],
)
def test_nvme_is_made_to_reconnect_for_ever(host, monkeypatch, fail_fast, loss, stalls, cured):
    def as_linux_shows_it(device, name):
        return blockdev.read_attribute(device, name).replace("-1", "off")

    monkeypatch.setattr(apply, "read_attribute", as_linux_shows_it)
    names = f"{NVME}/fast_io_fail_tmo", f"{NVME}/ctrl_loss_tmo"
    host.put({names[0]: fail_fast, names[1]: loss, f"{NVME}/subsysnqn": "nqn.box"})
    assert f"/disk after {loss} s without a connection" in host.advice()
    assert ("wait for 600 s" in host.advice()) == stalls
    assert fix("--yes") == 0 and host.values(*names) == [cured, "-1"] and not host.advice()
    rules = host.written()["90-mdcluster-transport-nqn.box-reconnect.rules"]
    assert 'ATTR{subsysnqn}=="nqn.box", ATTR{ctrl_loss_tmo}="-1"' in rules
    assert 'ATTR{fast_io_fail_tmo}=="off", ATTR{fast_io_fail_tmo}="15"' in rules


def device(vendor, option):
    return f'devices {{;device {{;vendor "{vendor}";product "^LUN";{option};}};}};'


QUEUES = device("NETAPP", 'no_path_retry "queue"')


@pytest.mark.parametrize(
    ("config", "wait"),
    [
        (QUEUES, "for ever"),
        (device("NETAPP", 'features "1 queue_if_no_path"'), "for ever"),
        (QUEUES + device("NET", "no_path_retry 30"), "for 150 s"),
        ("defaults {;polling_interval 1;no_path_retry 30;}", ""),
        (device("IBM", 'no_path_retry "queue"'), ""),
        (QUEUES + 'overrides {;no_path_retry "fail";}', ""),
    ],
)
def test_a_map_that_is_configured_to_queue(host, config, wait):
    host.put(MULTIPATH)
    dump = config.replace(";", "\n")
    host.results["-t"] = CommandResult(0, dump, "")
    assert (wait in host.advice()) if wait else not host.advice()
    assert fix("--yes") == 0 and ("reconfigure" in host.commands) == bool(wait)
    host.results["-t"] = CommandResult(0, dump + "".join(host.written().values()), "")
    assert not host.advice()


def test_multipathd_sets_the_timeouts_of_its_paths(host):
    host.put(MULTIPATH | {ISCSI: "120"})
    assert fix("--yes") == 0 and list(host.written()) == ["zz-mdcluster-path-timeout.conf"]


def test_nothing_changes_without_consent(host, capsys):
    host.put(UNSAFE)
    assert (fix(), fix("--dry-run", "--yes")) == (1, 0)
    assert capsys.readouterr().out.count("90-mdcluster-gate-timeout-dm_multipath.rules") == 2
    assert host.values(GATES, ISCSI) == ["30", "120"] and not host.written()


@pytest.fixture
def set_up(host, monkeypatch):
    """Run `--setup --yes` without a daemon. Return the files' values when the host is checked."""
    host.survey = HostSurvey("a")
    host.put({"clusterips": ""})
    for name in ("listen", "self_test", "start", "prepare_watchdog"):
        monkeypatch.setattr(host.local, name, lambda **_: None)
    monkeypatch.setattr(steps, "wait_until", lambda *_: None)

    def run(names, *words):
        seen = []
        monkeypatch.setattr(host.local, "check", lambda: seen.extend(host.values(*names)))
        assert mdcadm.main(["--setup", "a,address=127.0.0.1", "--yes", *words]) == 0
        return seen

    return run


def test_set_up_cures_for_safety_before_its_check_and_says_so(host, set_up, capsys):
    settings = host.root / "mdcluster.toml"
    host.put(UNSAFE | {settings.name: f"{host.toml}# password = 1234\n"})
    assert set_up([GATES]) == ["0"]
    changes = capsys.readouterr().out.partition("Changes for safety:")[2]
    assert "gate-timeout-dm_multipath.rules" in changes and f"- a: {settings}\n" in changes
    assert host.values(ISCSI) == ["120"] and settings.stat().st_mode & 0o777 == 0o600
    host.survey = HostSurvey("a", key=host.local.keygen())
    set_up([], "--fix")
    assert host.values(ISCSI) == ["15"] and "for safety" not in capsys.readouterr().out


def test_a_terminal_is_asked_for_each_cure(host, monkeypatch):
    host.put(UNSAFE | {PANIC: "1"})
    monkeypatch.setattr(sys, "stdin", io.StringIO("n\ny\n"))
    sys.stdin.isatty = lambda: True
    assert fix() == 0 and host.values(ISCSI, GATES, PANIC) == ["120", "0", "1"]


def test_a_former_member_is_left_alone(host, monkeypatch):
    host.put({ISCSI: "120"})
    monkeypatch.setattr(remedies, "scan_device", lambda _: SimpleNamespace(member_ids=None))
    assert fix("--yes") == 0 and not host.written()


def test_a_failed_cure_leaves_no_file_and_stops_no_other(host, capsys):
    host.put(UNSAFE | {PANIC: "1"})
    host.results["--reload"] = CommandResult(1, "", "no udev")
    assert fix("--yes", "--local", "--json") == 1
    report = json.loads(capsys.readouterr().out)
    schemas.check("setup", report)
    assert "no udev" in report["text"] and (report["done"], len(report["steps"])) == (1, 3)
    assert host.values(ISCSI, PANIC) == ["120", "0"]
    assert list(host.written()) == ["zz-mdcluster.conf"]


def test_the_settings_file_is_cured(host):
    toml = f"{host.toml}# mine\n"
    host.put({"mdcluster.toml": toml, "sys/disk/queue/io_timeout": "180000"})
    assert fix("--yes") == 0 and "--reload" in host.commands
    settings = host.local.settings
    assert settings.timing.device_timeout_ms == 180_000
    assert "# mine" in host.local.read(ConfigFile.SETTINGS)


SHORT_TIMINGS = "[timing]\nwrite_deadline_ms = 7500\ndevice_timeout_ms = 8000\n"


@pytest.mark.parametrize(("wwid", "timeout_ms"), [("naa.6001", 8000), ("", 30_000)])
def test_short_timings_lower_the_command_timeout_of_a_disk_with_an_id(host, wwid, timeout_ms):
    attribute = "sys/disk/queue/io_timeout"
    host.put({"mdcluster.toml": host.toml + SHORT_TIMINGS, attribute: "30000", f"{LUN}/wwid": wwid})
    assert fix("--yes") == 0
    assert host.values(attribute) == [str(timeout_ms)]
    assert host.local.settings.timing.device_timeout_ms == timeout_ms
    assert ('ATTR{queue/io_timeout}="8000"' in str(host.written())) == bool(wwid)


@pytest.mark.parametrize("wwid", ["naa.6001", ""])
def test_a_cure_that_safety_needs_is_applied_without_fix(host, set_up, wwid):
    attribute = "sys/disk/queue/io_timeout"
    host.put({"mdcluster.toml": host.toml + SHORT_TIMINGS, attribute: "30000", f"{LUN}/wwid": wwid})
    timeout_ms, settings = set_up([attribute, "mdcluster.toml"])
    assert int(timeout_ms) == parse_settings(settings).timing.device_timeout_ms


def test_setup_plans_the_short_timings_and_says_what_they_tolerate(host, capsys):
    host.survey = HostSurvey("a")
    host.put({"clusterips": ""})
    words = ["--setup", "a,address=127.0.0.1", "--short-timings", "--dry-run", "--json"]
    assert mdcadm.main(words) == 0
    plan = json.loads(capsys.readouterr().out)["plan"]
    for setting in ("watchdog_ms = 5000", "device_timeout_ms = 8000", "write_deadline_ms = 7500"):
        assert setting in str(plan["Settings"])
    assert sum(text.startswith("short timings: ") for text in plan["Warnings"]) == 3


def test_an_odd_wwid_makes_a_valid_rule(host):
    host.put({ISCSI: "120", f"{LUN}/wwid": 't10.ATA  3.5"/x\\0'})
    assert fix("--yes") == 0
    (rule,) = host.written().values()
    assert '=="t10.ATA  3.5??x?0"' in rule


@pytest.mark.parametrize(
    "words", ["--fix", "--why --fix", "--doctor --yes", "--doctor --fix --socket=x"]
)
def test_usage_errors(host, words):
    assert mdcadm.main(words.split()) == 2 and not host.commands


def test_a_watchdog_in_a_virtual_machine(host, monkeypatch):
    watchdog = f"[fence]\nwatchdog='{host.root}/w'\n[timing]\nwatchdog_ms=10000"
    assert not host.advice(watchdog)
    monkeypatch.setattr(advice_module, "is_virtual_machine", lambda: True)
    assert "virtual machine" in host.advice(watchdog) and not host.advice()


def test_systemd_is_kept_from_defeating_the_watchdog(host, monkeypatch):
    watchdog = f"[fence]\nwatchdog='{host.root}/w'\n[timing]\nwatchdog_ms=10000"
    host.put({"mdcluster.toml": host.toml + watchdog})
    monkeypatch.setattr(remedies, "with_systemd_hazards", lambda _: (FenceHazard.SLEEPS,))
    assert fix("--yes") == 0 and "sleep.target" in host.commands
    assert "RebootWatchdogSec=off" in host.written()["mdcluster.conf"]


def test_keys_that_a_power_loss_erases(host, monkeypatch):
    reserved = f"[fence]\nreservations=['{host.root}/disk']"
    assert not host.advice(reserved)
    for answer, is_named in ((b"\0\x08\x1c", True), (b"\0\x08\x1d", False)):
        monkeypatch.setattr(power_loss, "reserve_in", lambda *_, answer=answer: answer)
        assert ("power loss" in host.advice(reserved)) == is_named
    monkeypatch.setattr(power_loss, "identify_namespace", lambda fd: bytes([*[0] * 31, 0xFD + fd]))
    assert [*map(power_loss._of_nvme, (1, 2))] == [KeyPersistence.FORGOTTEN, KeyPersistence.KEPT]


def test_nvme_with_two_paths(host):
    host.put({f"{NVME}/state": "live"})
    assert not host.advice()
    host.put({f"{LUN}/nvme1/state": "live"})
    assert "path_retry_ms" in host.advice() and not host.advice("[policy]\npath_retry_ms = 12000")


def test_a_vendor_kernel(host, monkeypatch):
    monkeypatch.setattr(advice_module, "kernel_version", lambda: (5, 14))
    assert "by its version number" in host.advice()


@pytest.mark.parametrize(("policy", "kib", "count"), [(os.SCHED_OTHER, 0, 2), (os.SCHED_RR, 90, 0)])
def test_a_refused_priority_and_memory_lock(host, monkeypatch, policy, kib, count):
    monkeypatch.setattr(os, "sched_getscheduler", lambda _: policy)
    host.put({"proc/self/status": f"Name:\tx\nVmLck:\t   {kib} kB\n"})
    assert [x.topic for x in advice_module.daemon_advice(host.local.settings)] == ["host"] * count
