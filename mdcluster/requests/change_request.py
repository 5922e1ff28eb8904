"""The types for a requested change and for the device scans from which it is built."""

from collections.abc import Mapping
from dataclasses import dataclass

from mdcluster.control.verbs import MemberStep
from mdcluster.core.model.changes import Change
from mdcluster.members.discovery.device_scan import DeviceScan

DeviceScans = Mapping[str, DeviceScan]


@dataclass(frozen=True, slots=True)
class ChangeRequest:
    change: Change
    force: bool = False  # overrides the writer's safety checks
    step: MemberStep | None = None  # the `--fail`, `--add` or similar option to report as done
    warning: str = ""  # describes any data that will be lost


Changes = tuple[ChangeRequest, ...]
