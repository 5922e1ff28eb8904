"""The check that this host can open a failover's layers unattended, and does not do so at boot."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Final

from mdcluster.core.model.failover import Layer, LayerKind
from mdcluster.failover.host import systemd
from mdcluster.failover.host.host import Host, array_device
from mdcluster.failover.host.lvm_settings import LvmAdmission, Run, visible_devices, volume_list
from mdcluster.failover.model.names import luks_unit_name
from mdcluster.failover.model.records import MAPPER, Blocker, Hazard, HostSetup, Problem, Spec
from mdcluster.failover.parts.layers import GroupReport, VolumeGroup, devices_of, name_clashes
from mdcluster.failover.parts.part import PartError
from mdcluster.host.blockdev import read_attribute

_TOOLS: Final = {LayerKind.LUKS: ("dmsetup", "dmsetup"), LayerKind.LVM: ("lvm", "lvm2")}
"""The program that each kind of layer needs, and the package that provides the program."""
_PROGRAM_DIRECTORIES: Final = ("usr/local/sbin", "usr/sbin", "usr/bin", "sbin")
_TOKEN_OPTIONS: Final = {"tpm2-device", "pkcs11-uri", "fido2-device"}
"""The options of /etc/crypttab with which a hardware token replaces the key file."""
_NETWORK_OPTION: Final = "_netdev"
"""The option of /etc/crypttab that waits for the network. It fetches no key; that needs Clevis."""
_CLEVIS_UNIT: Final = "systemd/system/clevis-luks-askpass.path"
_NO_KEY_FILE: Final = ("", "-", "none")
_RELOAD: Final = "run systemctl daemon-reload"


async def layer_problems(
    host: Host, setup: HostSetup, spec: Spec, *, is_running: bool
) -> AsyncIterator[Problem]:
    """Yield this host's problems with opening the failover's LUKS devices and volume groups.

    If the failover `is_running` here, its arrays are not read, since their I/O may be held.
    """
    for text in name_clashes(host, setup, spec):
        yield Blocker(text)
    devices = devices_of(host, setup, spec)
    for layer in spec.layers:
        program, package = _TOOLS[layer.kind]
        found = list[Problem]()
        if not _is_installed(host.root, program):
            found.append(Blocker(f"the {layer} needs {program}; install {package}"))
        elif layer.kind is LayerKind.LUKS:
            found += _crypttab_problems(host.root, layer)
            if not found:
                found += map(Blocker, await _unit_problems(host, layer))
        elif not is_running and layer in devices.open_layers():
            group = VolumeGroup(host.commands_of("agent"), devices, layer.name)
            try:
                found += map(Blocker, _group_problems(layer, await group.report()))
            except PartError as error:
                found.append(Blocker(str(error)))
        for problem in found:
            yield problem


async def layer_obstacles(run: Run, root: Path, spec: Spec) -> list[str]:
    """Return the reasons, beyond `layer_problems`, why the failover's LUKS or LVM would not open
    here.

    These are a missing Clevis, and LVM's activation filter, which is read with the command runner
    `run`. A failed start loses nothing, so `mdcadm --failover` only warns of them.
    """
    found = []
    for layer in spec.layers:
        if layer.kind is LayerKind.LUKS and _lacks_clevis(root, layer.name):
            cure = "name a key file in /etc/crypttab, or install clevis-systemd"
            found.append(f"the {layer} would ask for a passphrase despite _netdev; {cure}")
    if groups := _volume_groups(root, spec):
        allowed = await volume_list(run)
        found += [
            f"LVM would skip volumes of the {layer}; {allowed.cure(layer.name)}"
            for layer in groups
            if allowed.admission(layer.name, _mounted_volumes(spec)) is LvmAdmission.SKIPPED
        ]
    return found


async def layer_advice(run: Run, root: Path, spec: Spec) -> list[str]:
    """Return warnings about this host's LVM settings that need not keep the failover from starting.

    They concern an activation filter that depends on tags, and a devices file that lacks one of the
    failover's physical volumes. `run` runs the LVM commands that read the settings.
    """
    if not (groups := _volume_groups(root, spec)):
        return []
    allowed, visible = await volume_list(run), await visible_devices(run, root)
    found = []
    for layer in groups:
        if allowed.admission(layer.name, _mounted_volumes(spec)) is LvmAdmission.DEPENDS_ON_TAGS:
            cause = f"LVM activates the {layer} only if it has a matching tag"
            found.append(f"{cause}, which a failover does not set; {allowed.cure(layer.name)}")
        for device, alias in _physical_volumes(root, spec, layer):
            if visible is not None and not visible & {device, alias}:
                # LVM would otherwise go by md's own UUID, which external metadata does not set.
                command = f"lvmdevices --adddev {device} --deviceidtype devname"
                found.append(
                    f"LVM's devices file lacks {device}, so lvextend and dmeventd would not find "
                    f"the {layer}; while the failover runs on this host, run {command}"
                )
    return found


def _is_installed(root: Path, program: str) -> bool:
    return any((root / one / program).exists() for one in _PROGRAM_DIRECTORIES)


def _volume_groups(root: Path, spec: Spec) -> list[Layer]:
    """Return the layers that are volume groups, or none if LVM is not installed.

    `layer_problems` reports the missing LVM.
    """
    groups = [layer for layer in spec.layers if layer.kind is LayerKind.LVM]
    return groups if groups and _is_installed(root, "lvm") else []


def _luks_devices(layers: tuple[Layer, ...]) -> list[str]:
    return [MAPPER + layer.name for layer in layers if layer.kind is LayerKind.LUKS]


def _mounted_volumes(spec: Spec) -> set[str]:
    return {one.array for one in spec.volumes if not one.is_array} - {*_luks_devices(spec.layers)}


def _physical_volumes(root: Path, spec: Spec, group: Layer) -> list[tuple[str, str]]:
    """Return the path and an alias of each device on which the volume group probably lies.

    An array's alias is /dev/md/NAME, and a LUKS device's is its path again. Only the owner could
    tell for sure, since the cluster records just the order in which LUKS and LVM are opened.
    """
    mounted = {one.array for one in spec.volumes if one.mount_point}
    earlier = _luks_devices(spec.layers[: spec.layers.index(group)])
    if below := [(device, device) for device in earlier if device not in mounted]:
        return below
    return [(array_device(root, x), f"/dev/md/{x}") for x in spec.arrays if x not in mounted]


def _group_problems(layer: Layer, report: GroupReport) -> Iterator[str]:
    if report.vg_missing_pv_count != "0":
        cure = "name its array with --with-array, or remove it with vgreduce"
        yield f"the {layer} has a physical volume outside these arrays; {cure}"
    if report.vg_shared == "1":
        yield f"the {layer} needs lvmlockd; run vgchange --locktype none {layer.name}"
    if report.vg_systemid:
        yield f"the {layer} belongs to one host; run vgchange --systemid '' {layer.name}"


def _crypttab_entry(root: Path, name: str) -> tuple[str, set[str]] | None:
    """Return the key file and the option names that /etc/crypttab gives for the device `name`, or
    None if the device has no line there."""
    lines = map(str.split, read_attribute(root, "etc/crypttab").splitlines())
    if (words := next((one for one in lines if one[:1] == [name]), None)) is None:
        return None
    _, _, key, text, *_ = *words, "", "", ""
    return key, {option.partition("=")[0] for option in text.split(",")}


def _has_implied_key(root: Path, name: str, options: set[str]) -> bool:
    defaults = (root / f"{top}/cryptsetup-keys.d/{name}.key" for top in ("etc", "run"))
    return bool(options & _TOKEN_OPTIONS) or any(path.exists() for path in defaults)


def _lacks_clevis(root: Path, name: str) -> bool:
    key, options = _crypttab_entry(root, name) or ("", set())
    if key not in _NO_KEY_FILE or _NETWORK_OPTION not in options:
        return False
    units = (root / top / _CLEVIS_UNIT for top in ("etc", "usr/local/lib", "usr/lib", "lib"))
    return not (_has_implied_key(root, name, options) or any(path.exists() for path in units))


def _crypttab_problems(root: Path, layer: Layer) -> Iterator[Problem]:
    name = layer.name
    if (entry := _crypttab_entry(root, name)) is None:
        line = f"{name} DEVICE KEY-FILE noauto,headless"
        yield Blocker(f"/etc/crypttab lacks the {layer}; add '{line}', and {_RELOAD}")
        return
    key, options = entry
    if "noauto" not in options:
        yield Hazard(f"/etc/crypttab opens {name} at boot; add the option noauto, and {_RELOAD}")
    if "keyscript" in options:
        yield Blocker(f"systemd ignores the keyscript of {name}; name a key file in /etc/crypttab")
    elif key in _NO_KEY_FILE:
        if _NETWORK_OPTION not in options and not _has_implied_key(root, name, options):
            yield Blocker(
                f"the {layer} would ask for a passphrase; name a key file in /etc/crypttab"
            )
    elif ":" not in key and not (root / key.lstrip("/")).exists():  # FILE:DEVICE is not mounted.
        yield Blocker(f"the key file {key} of {name} is missing; copy it to this host")


async def _unit_problems(host: Host, layer: Layer) -> list[str]:
    unit = luks_unit_name(layer.name)
    shown = await systemd.show_shared(host, [unit], "LoadState")
    if shown[unit]["LoadState"] == "loaded":
        return []
    return [f"systemd has no unit for the {layer}; {_RELOAD}, or install systemd-cryptsetup"]
