"""The settings of Clevis, LVM and NFS that would spoil a takeover, on a fake host."""

from types import SimpleNamespace

import pytest

from mdcluster.core.model import failover as model
from mdcluster.failover.agent.check import host_problems
from mdcluster.failover.host import nfs
from mdcluster.failover.parts.layer_check import layer_advice
from mdcluster.failover.parts.part import PartError
from mdcluster.handlers.failover import candidates, queries
from tests.support.mapper_host import LUKS, LVM, SETUP, SPEC, MapperHost

DEVICES_FILE = "etc/lvm/devices/system.devices"


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = MapperHost(tmp_path)
    monkeypatch.setattr(queries, "_ROOT", host.root)
    monkeypatch.setattr(queries, "_run", host.run)
    return host


async def findings(host):
    """Return what the forecast, the warnings of --failover and the doctor's advice have."""
    assert await host.problems() == []  # --failover refuses for none of these.
    asked = queries.HostQueries(lambda: SETUP, lambda: [SPEC], None)
    forecast = await host_problems(host.host, SETUP, SPEC, [], only_fatal=True)
    return forecast, await asked.layer_warnings(SPEC), await asked.advice()


@pytest.mark.parametrize(
    "cure", ["lib/systemd/system/clevis-luks-askpass.path", "etc/cryptsetup-keys.d/secret.key"]
)
async def test_netdev_alone_is_no_key(host, cure):
    host.write("etc/crypttab", "secret x none noauto,_netdev")
    (problem,), warnings, _ = await findings(host)
    assert "install clevis-systemd" in problem
    assert warnings == [problem]
    host.write(cure, "")
    assert await findings(host) == ([], [], [])


@pytest.mark.parametrize(
    ("entries", "tags", "counts"),
    [
        (None, "", (0, 0, 0)),
        ('["root","my-vg"]', "", (0, 0, 0)),
        ('["my-vg/a"]', "", (0, 0, 0)),
        ("[]", "", (1, 1, 0)),
        ('["my","my-vg2","root/a"]', "", (1, 1, 0)),
        ('["my-vg/b"]', "", (1, 1, 0)),
        ('["@*"]', "", (1, 1, 0)),
        ('["@*"]', "  alpha\n", (0, 1, 1)),
        ('["root","@alpha"]', "", (0, 1, 1)),
        (None, "  alpha\n", (0, 1, 1)),
    ],
)
async def test_a_volume_list_counts_in_the_forecast_if_it_surely_skips(host, entries, tags, counts):
    host.lvm_answers["tags"] = f"  WARNING: any\n{tags}"
    if entries:
        host.lvm_answers["activation/volume_list"] = f"volume_list={entries}\n"
    found = await findings(host)
    assert tuple(map(len, found)) == counts
    assert all('"my-vg"' in text and "activation/volume_list" in text for text in found[1])


async def test_a_start_names_the_filter_that_has_skipped_the_group(host):
    host.dirs["my--vg-a"] = None  # vgchange then succeeds without activating anything.
    host.lvm_answers["activation/volume_list"] = 'volume_list=["@alpha"]\n'
    with pytest.raises(PartError, match='skipped the volume group my-vg; add "my-vg" to'):
        await host.layers.start()


async def test_a_devices_file_without_the_groups_device_is_advice(host):
    settings = 'use_devicesfile={}\ndevicesfile="system.devices"\n'
    host.lvm_answers["devices/devicesfile"] = settings.format(1)
    assert await findings(host) == ([], [], [])
    host.write(DEVICES_FILE, "IDTYPE=sys_wwid IDNAME=naa.1 DEVNAME=/dev/md/data PVID=a\n")
    forecast, (warning,), advice = await findings(host)
    assert (forecast, len(advice)) == ([], 1)
    assert "lvmdevices --adddev /dev/mapper/secret" in warning
    plain = SPEC._replace(layers=(LVM,))
    assert await layer_advice(host.run, host.root, plain) == []
    host.write(DEVICES_FILE, "# DEVNAME=/dev/md_data\n")
    assert "--adddev /dev/md_data" in (await layer_advice(host.run, host.root, plain))[0]
    host.lvm_answers["devices/devicesfile"] = settings.format(0)
    assert await findings(host) == ([], [], [])


async def test_the_command_asks_each_candidate_about_the_layers():
    async def call(_node, call, services, _timeout_s):
        return [str(len(services.layers))] if "layer" in call.name else []

    services = model.Services((model.Volume("data"),), layers=(LUKS, LVM))
    cluster = SimpleNamespace(voters=[SimpleNamespace(name="a", node=1)], failovers=())
    config = SimpleNamespace(services=services, nodes=())
    assert await candidates.warnings(SimpleNamespace(call=call), cluster, config) == ["a: 2"]


def nfs_warnings(host, settings, options=""):
    host.write("etc/nfs.conf", f"[nfsdcld]\nstoragedir=/srv/a/nfs\n[nfsd]\n{settings}")
    units = {"nfsdcld.service": "nfs-server.service", "nfs-server.service": f"rpc.nfsd {options} ;"}
    return "".join(nfs.lock_warnings(host.root, lambda unit, _: units[unit], ["/srv/a"]))


def test_a_scope_counts_only_if_the_server_knows_that_setting(host):
    host.write("usr/sbin/rpc.nfsd", "host\0port\0")
    assert "too old to set the server scope" in nfs_warnings(host, "vers3=n\nscope=a")
    host.write("usr/sbin/rpc.nfsd", "host\0scope\0port\0")
    assert not nfs_warnings(host, "vers3=n\nscope=a")


@pytest.mark.parametrize(
    ("setting", "options", "is_on"),
    [("", "", True), ("vers3=Off", "", False), ("", "-N 3", False), ("vers3=n", "-V3", True)],
)
def test_nfs_version_3_is_warned_of(host, setting, options, is_on):
    assert ("NFSv3 is on" in nfs_warnings(host, f"scope=a\n{setting}", options)) == is_on
