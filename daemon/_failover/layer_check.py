"""The check that this host can open a group's layers unattended, and does not do so at boot."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Final

from mdcluster.blockdev import read_attribute
from mdcluster.core.model._failover import Layer, LayerKind
from mdcluster.daemon._failover import systemd
from mdcluster.daemon._failover.host import Host
from mdcluster.daemon._failover.layers import GroupReport, VolumeGroup, devices_of, name_clashes
from mdcluster.daemon._failover.names import luks_unit_name
from mdcluster.daemon._failover.part import PartError
from mdcluster.daemon._failover.records import Hazard, HostSetup, Problem, Spec

_TOOLS: Final = {LayerKind.LUKS: ("dmsetup", "dmsetup"), LayerKind.LVM: ("lvm", "lvm2")}
"""Each kind needs this program, from this package."""
_PROGRAM_DIRECTORIES: Final = ("usr/local/sbin", "usr/sbin", "usr/bin", "sbin")
_TOKEN_OPTIONS: Final = {"tpm2-device", "pkcs11-uri", "fido2-device", "_netdev"}
"""With these options, a token or a key server can stand in for a key file."""
_RELOAD: Final = "run systemctl daemon-reload"


async def layer_problems(
    host: Host, setup: HostSetup, spec: Spec, *, is_running: bool
) -> AsyncIterator[Problem]:
    """The arrays of a running group are not read, since their I/O may be held."""
    for text in name_clashes(host, setup, spec):
        yield text
    devices = devices_of(host, setup, spec)
    for layer in spec.layers:
        program, package = _TOOLS[layer.kind]
        found = list[Problem]()
        if not any((host.root / one / program).exists() for one in _PROGRAM_DIRECTORIES):
            found.append(f"the {layer} needs {program}; install {package}")
        elif layer.kind is LayerKind.LUKS:
            found += [*_crypttab_problems(host.root, layer)] or await _unit_problems(host, layer)
        elif not is_running and layer in devices.open_layers():
            group = VolumeGroup(host.commands_of("agent"), devices, layer.name)
            try:
                found += _group_problems(layer, await group.report())
            except PartError as error:
                found.append(str(error))
        for problem in found:
            yield problem


def _group_problems(layer: Layer, report: GroupReport) -> Iterator[str]:
    if report.vg_missing_pv_count != "0":
        cure = "name its array with --with-array, or remove it with vgreduce"
        yield f"the {layer} has a physical volume outside these arrays; {cure}"
    if report.vg_shared == "1":
        yield f"the {layer} needs lvmlockd; run vgchange --locktype none {layer.name}"
    if report.vg_systemid:
        yield f"the {layer} belongs to one host; run vgchange --systemid '' {layer.name}"


def _crypttab_problems(root: Path, layer: Layer) -> Iterator[Problem]:
    name, lines = layer.name, map(str.split, read_attribute(root, "etc/crypttab").splitlines())
    if (words := next((one for one in lines if one[:1] == [name]), None)) is None:
        line = f"{name} DEVICE KEY-FILE noauto,headless"
        yield f"/etc/crypttab lacks the {layer}; add '{line}', and {_RELOAD}"
        return
    _, _, key, text, *_ = *words, "", "", ""
    options = {option.partition("=")[0] for option in text.split(",")}
    if "noauto" not in options:
        yield Hazard(f"/etc/crypttab opens {name} at boot; add the option noauto, and {_RELOAD}")
    if "keyscript" in options:
        yield f"systemd ignores the keyscript of {name}; name a key file in /etc/crypttab"
    elif key in ("", "-", "none"):
        defaults = (root / f"{top}/cryptsetup-keys.d/{name}.key" for top in ("etc", "run"))
        if not (options & _TOKEN_OPTIONS or any(path.exists() for path in defaults)):
            yield f"the {layer} would ask for a passphrase; name a key file in /etc/crypttab"
    elif ":" not in key and not (root / key.lstrip("/")).exists():  # FILE:DEVICE is not mounted.
        yield f"the key file {key} of {name} is missing; copy it to this host"


async def _unit_problems(host: Host, layer: Layer) -> list[str]:
    unit = luks_unit_name(layer.name)
    shown = await systemd.show_shared(host, [unit], "LoadState")
    if shown[unit]["LoadState"] == "loaded":
        return []
    return [f"systemd has no unit for the {layer}; {_RELOAD}, or install systemd-cryptsetup"]
