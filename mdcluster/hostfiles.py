"""Install or remove mdcluster's units, udev rules, manual pages and other host files.

Configuration files and state are never touched. The Debian package does not need this command.
"""

import argparse
import json
import os
import shlex
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from mdcluster.host.files import Sync, replace_file
from mdcluster.host.programs import run_program

SHARE_DIR = Path(__file__).parent / "share"
COMMANDS = ("mdclusterd", "mdcadm", "mdcinspect")
INSTALL_PATHS = {
    "systemd/*": "etc/systemd/system/{}",
    "drop-ins/mdcluster-shutdown.conf": "etc/systemd/system/shutdown.target.d/{}",
    "generators/*": "etc/systemd/system-generators/{}",
    "udev/*": "etc/udev/rules.d/{}",
    "initramfs/*": "etc/initramfs-tools/hooks/{}",
    "dracut/*": "usr/lib/dracut/modules.d/90mdcluster/{}",
    "needrestart/*": "etc/needrestart/conf.d/{}",
    "ocf/*": "usr/lib/ocf/resource.d/mdcluster/{}",
    "man/*.5": "usr/local/share/man/man5/{}",
    "man/*.8": "usr/local/share/man/man8/{}",
    "completion/mdcadm.bash": "usr/share/bash-completion/completions/mdcadm",
    "completion/_mdcadm": "usr/share/zsh/vendor-completions/{}",
    "completion/mdcadm.fish": "usr/share/fish/vendor_completions.d/{}",
    "examples/*": "usr/local/share/mdcluster/examples/{}",
    "monitoring/*": "usr/local/share/mdcluster/monitoring/{}",
}
HOOK: Final = "etc/libvirt/hooks/qemu.d/mdcluster"
_INSTALLED_HOOK: Final = b"Each installation of mdcluster replaces"


def files_to_install(root: Path) -> Iterator[tuple[Path, Path]]:
    for pattern, target in INSTALL_PATHS.items():
        for source in sorted(SHARE_DIR.glob(pattern)):
            yield source, root / target.format(source.name)


def symlinks_to_install(root: Path) -> Iterator[tuple[Path, Path]]:
    """Yield (executable, symlink to create) for our commands outside systemd's search path."""
    scripts = Path(sysconfig.get_path("scripts"))
    if scripts not in (Path("/usr/bin"), Path("/usr/local/bin")):
        for name in COMMANDS:
            if (scripts / name).exists():
                yield scripts / name, root / "usr/local/bin" / name


def install(root: Path, python: str | None) -> Iterator[Path]:
    interpreter = os.fsencode(f"\nPYTHON={shlex.quote(python or sys.executable)}\n")
    for source, target in files_to_install(root):
        data = source.read_bytes().replace(b"\nPYTHON=/usr/lib/mdcluster/bin/python\n", interpreter)
        mode = 0o755 if data.startswith(b"#!") else 0o644
        replace_file(target, data, Sync.NOTHING, mode=mode, staged_name=_staging_path(target).name)
        yield target
    for source, target in () if python else symlinks_to_install(root):
        staged = _staging_path(target)
        staged.symlink_to(source)
        yield staged.replace(target)
    yield _install_hook(root)


def _install_hook(root: Path) -> Path:
    """Install libvirt's hook, as `debian/postinst` does, and keep a copy that was made by hand.

    libvirt runs every program in the hook's directory, so the other files lie above it.
    """
    target = root / HOOK
    staged, kept = (target.parents[1] / f"mdcluster.{kind}" for kind in ("new", "old"))
    target.parent.mkdir(parents=True, exist_ok=True)
    is_new = not os.access(target, os.X_OK)
    if target.exists() and _INSTALLED_HOOK not in (old := target.read_bytes()):
        replace_file(kept, old, Sync.NOTHING)
    hook = (SHARE_DIR / "examples/libvirt-qemu-hook").read_bytes()
    replace_file(staged, hook, Sync.NOTHING, mode=0o755)
    staged.replace(target)
    if is_new and root == Path("/"):  # libvirt looks for hooks only at its start and at a reload.
        for unit in ("libvirtd.service", "virtqemud.service"):
            run_program(["systemctl", "try-reload-or-restart", unit], timeout_s=30)
    return target


def _staging_path(target: Path) -> Path:
    """Return a temporary name for `target`, since udev or Pacemaker must not see a partial file."""
    target.parent.mkdir(parents=True, exist_ok=True)
    staged = target.with_name(f".{target.name}.new")
    staged.unlink(missing_ok=True)
    return staged


def uninstall(root: Path) -> Iterator[Path]:
    pairs = *files_to_install(root), *symlinks_to_install(root)
    for target in (*(target for _, target in pairs), root / HOOK):
        if os.path.lexists(target):
            target.unlink()
            yield target


def upgrade_cures() -> list[str]:
    """pip runs no check, so this is a wheel's last step before the old daemon is restarted."""
    from mdcluster import upgrade_check  # noqa: PLC0415  `make install-host` lacks its libraries.

    return [*upgrade_check.cures_before_restart()]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m mdcluster.hostfiles", description=__doc__)
    parser.add_argument("action", choices=("install", "uninstall"))
    parser.add_argument("--root", type=Path, default=Path("/"), help="work below this directory")
    parser.add_argument(
        "--python", help="the interpreter that has mdcluster, if not this one; links no commands"
    )
    parser.add_argument("--json", action="store_true", help="print the paths as a JSON array")
    args = parser.parse_args()
    os.umask(0o022)
    is_wheel = args.action == "install" and args.root == Path("/") and not args.python
    if is_wheel and (cures := upgrade_cures()):
        head = "mdcluster: do not restart mdclusterd; cure the following, and repeat this command:"
        print(head, *(f"  * {cure}" for cure in cures), sep="\n", file=sys.stderr)
        return 1
    try:
        work = install(args.root, args.python) if args.action == "install" else uninstall(args.root)
        paths = [str(path) for path in work]
    except OSError as error:
        hint = "run this as root" if isinstance(error, PermissionError) else "fix that and retry"
        print(f"mdcluster: cannot {args.action} the host files: {error}; {hint}", file=sys.stderr)
        return 1
    print(json.dumps(paths) if args.json else "\n".join(paths))
    return 0


if __name__ == "__main__":
    sys.exit(main())
