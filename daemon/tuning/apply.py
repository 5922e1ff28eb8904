"""The application of fixes. Only `mdclusterd --provision` does that, never a running daemon."""

from collections.abc import Sequence
from pathlib import Path

from mdcluster.control.provision import SetupError
from mdcluster.daemon import host_changes
from mdcluster.daemon.tuning.fix import Fix
from mdcluster.host.blockdev import read_attribute

_HEADER = "# Written by mdcadm --fix.\n"


def apply_fixes(fixes: Sequence[tuple[str, Fix]], root: Path) -> None:
    """Apply each member's fixes, and raise SetupError for those that had no effect.

    The files come first, or the doctor could pass a setting that ends with the next boot.
    """
    unused = {fix.file for _, fix in fixes if not (root / fix.file).exists()}
    refused = []
    try:
        for _, fix in fixes:
            host_changes.replace_with_backup(root / fix.file, _HEADER + fix.text)
        for command in {fix.reload for _, fix in fixes if fix.reload}:
            host_changes.run_checked(*command)
        for member, fix in fixes:
            if fix.attribute is None or _set_and_verify(fix.attribute, fix):
                unused.discard(fix.file)
            else:
                refused.append(f"{member or 'the kernel'} refuses {fix.attribute.name}={fix.value}")
    finally:
        for file in unused:
            (root / file).unlink(missing_ok=True)
    if refused:
        raise SetupError(
            f"{', '.join(dict.fromkeys(refused))}; see the kernel log, then repair the path or "
            "change the setting at the storage"
        )


def _set_and_verify(attribute: Path, fix: Fix) -> bool:
    """Read the value back, because some disks accept a change of mode and ignore it."""
    try:
        attribute.write_text(f"{fix.value}\n")
    except OSError:
        return False
    return read_attribute(attribute.parent, attribute.name) in (
        fix.value,
        fix.shown_as or fix.value,
    )
