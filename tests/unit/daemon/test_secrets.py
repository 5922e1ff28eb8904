"""Neither set-up nor a bug report shows a password to other users."""

import stat

import pytest

from mdcluster.control.provision import ConfigFile
from mdcluster.daemon.checks import bundle
from mdcluster.daemon.provision.host import LocalHost
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.setup.request import parse_hosts, requested_settings

SECRET = "[fence.agent]\ncommand = '/x'\noptions = { password = 'swordfish' }\n"
PLAIN = "[cluster]\nname = 'prod'\n"


def host_with(folder, text, mode):
    (folder / "mdcluster.toml").write_text(text)
    (folder / "mdcluster.toml").chmod(mode)
    return LocalHost(folder / "mdcluster.toml", folder / "clusterips", None)


def modes(folder):
    """Return the modes of the settings and then of their backups."""
    return [stat.S_IMODE(file.stat().st_mode) for file in sorted(folder.glob("mdcluster.toml*"))]


@pytest.mark.parametrize(
    ("old", "new", "mode", "expected"),
    [
        (SECRET, SECRET + PLAIN, 0o644, [0o600, 0o600]),
        (SECRET, SECRET + PLAIN, 0o640, [0o640, 0o640]),
        (SECRET, PLAIN, 0o644, [0o644, 0o600]),
        (PLAIN, SECRET, 0o644, [0o600, 0o644]),
    ],
)
def test_each_file_with_a_password_is_closed_to_other_users(tmp_path, old, new, mode, expected):
    host_with(tmp_path, old, mode).write(ConfigFile.SETTINGS, new, old, "password" in new)
    assert modes(tmp_path) == expected


@pytest.mark.parametrize(
    "parse",
    [
        lambda value: requested_settings({"fence-agent": f"fence_x,ip=a,password={value}"}),
        lambda value: parse_hosts([f"a,fence.snmp_priv_passwd={value}"]),
    ],
)
def test_set_up_takes_a_password_only_from_a_private_file(tmp_path, parse):
    def refusal(value):
        with pytest.raises(UsageError) as raised:
            parse(value)
        assert "fish" not in str(raised.value)
        return str(raised.value)

    assert "=@FILE" in refusal("swordfish")
    assert "No such file" in refusal("@swordfish")
    (file := tmp_path / "file").touch(0o600)
    assert "is empty" in refusal(f"@{file}")
    file.write_text("sword,fish\n")
    assert "'sword,fish'" in repr(parse(f"@{file}"))
    for path in (tmp_path, file):
        path.chmod(0o755)
    assert f"chmod 700 {file}" in refusal(f"@{file}")


def test_a_report_has_no_kernel_command_line(tmp_path, monkeypatch):
    option = "netroot=iscsi:me:swordfish@192.0.2.1::::iqn"
    (tmp_path / "log").write_text(
        f"kernel: Command line: ro {option}\nkernel: Kernel command line: ro {option}\n"
        f'kernel: Unknown kernel command line parameters "{option}", will be passed on\n'
        "kernel: md: data-check of RAID array\n"
    )
    monkeypatch.setattr(bundle, "_COMMANDS", {"kernel.log": ("cat", str(tmp_path / "log"))})
    monkeypatch.setattr(bundle, "_journal", list)
    (tmp_path / "toml").write_text(f"[paths]\nstate_dir = '{tmp_path}'\n")
    lines = dict(bundle.files_without_daemon(tmp_path / "toml", tmp_path / "none"))["kernel.log"]
    assert [line for line in lines if not line.endswith("(hidden)")] == [
        "kernel: md: data-check of RAID array"
    ]
    assert len(lines) == 4 and "swordfish" not in "".join(lines)
