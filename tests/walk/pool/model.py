"""What the administrator and the guests have done, and so what every later host must show."""

from dataclasses import dataclass, field
from typing import NamedTuple

from tests.support import mock_virsh


class Files(NamedTuple):
    """What libvirt keeps of a guest. A file that does not exist is ''."""

    definition: str
    variables: str
    tpm: str


@dataclass
class Guest:
    uuid: str
    name: str
    variables_path: str
    node: str  # the host that has it, also while it is off
    files: Files = Files("", "", "")  # noqa: RUF009
    disks: dict[str, list[str]] | None = None  # each target's chain, or None while it is off
    process: tuple[str, int] | None = None  # its node and PID
    may_boot: bool = False  # The step has started it, or has given the cluster a reason to.
    may_move: bool = False  # A command of this step lets it change its host.
    booted_after: str = ""  # its former host, if the cluster has booted it in this step
    lost_files: Files | None = None  # what a takeover may find instead, after a sudden power cut
    crashes: int = 0
    records_read: int = 0
    counter: int = 0
    writers: list[tuple[str, int]] = field(default_factory=list)

    @property
    def is_running(self):
        return self.disks is not None

    @property
    def is_transient(self):
        return self.is_running and not self.files.definition

    @property
    def is_deleted(self):
        return not (self.is_running or self.files.definition)

    @property
    def allowed_files(self):
        return [one for one in (self.files, self.lost_files) if one]

    @property
    def tpm_path(self):
        return f"/var/lib/libvirt/swtpm/{self.uuid}/tpm2/tpm2-00.permall"


@dataclass
class Model:
    everyone: list[Guest] = field(default_factory=list)  # also the deleted guests
    order: list[str] = field(default_factory=list)  # as given with --guest
    acknowledged: dict[str, int] = field(default_factory=dict)  # the last counter of each disk
    serial: int = 0

    @property
    def guests(self):
        return [guest for guest in self.everyone if not guest.is_deleted]

    @property
    def running(self):
        return [guest for guest in self.everyone if guest.is_running]

    def next_number(self):
        self.serial += 1
        return self.serial

    def guests_on(self, *nodes):
        return [guest for guest in self.guests if guest.node in nodes]

    def allow_boots(self, guests=None):
        """Let the cluster start these guests again, on any host."""
        for guest in self.guests if guests is None else guests:
            guest.may_boot, guest.may_move = guest.is_running, True

    def start_rank(self, guest):
        """The guests that `--guest` does not list start last, side by side."""
        return self.order.index(guest.name) if guest.name in self.order else len(self.order)


def domain_of(text):
    """Return the <domain> of a definition or of a status file."""
    root = mock_virsh.parse(text)
    return root.find("domain") if root.tag == "domstatus" else root


def normalized(definition):
    return definition and mock_virsh.formatted(domain_of(definition))


def chains(text):
    """Return each target's source, followed by its backing files."""
    return {
        mock_virsh.target_of(disk): [
            mock_virsh.path_of(layer) for layer in (disk, *disk.iterfind(".//backingStore[source]"))
        ]
        for disk in domain_of(text).iterfind("devices/disk")
    }
