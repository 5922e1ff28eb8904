"""LVM's locks of the volume groups that this host must not change, because others have them too.

LVM locks the file V_NAME with `flock`: shared to read the group, and exclusive to change or
activate it. So while this host holds a shared lock, reports work, and no command changes the group.

The agent and a process of its own (`lvm_keeper.py`) both hold each lock, so that either may die.
A notice in the mailbox names that keeper, and has its message for LVM's commands.
"""

import fcntl
import json
import logging
import os
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import mdcluster
from mdcluster.core.model.failover import Action, Duty, LayerKind
from mdcluster.failover.host.lvm_keeper import Notice
from mdcluster.failover.host.lvm_settings import Run, locking_directory
from mdcluster.failover.host.stack import Devices
from mdcluster.failover.model.records import Assignment, Job, Join, Mailbox, Spec
from mdcluster.host.files import Sync, replace_file

log = logging.getLogger("mdcluster.daemon")

_SUFFIX: Final = ".lvm-notice"
_KEEPER: Final = (
    "import sys; sys.path.append(sys.argv.pop(1)); "
    "from mdcluster.failover.host.lvm_keeper import main; main()"
)


def groups_of(spec: Spec) -> list[str]:
    return [layer.name for layer in spec.layers if layer.kind is LayerKind.LVM]


def is_steward(assignment: Assignment) -> bool:
    """Return whether this host has all volumes of the groups, and not only those of its guests."""
    share = assignment.share
    return share is None or (share.is_owner and assignment.duty is not Duty.YIELD)


def _notice(keeper_pid: int, group: str, spec: Spec, assignment: Assignment, node: str) -> Notice:
    share = assignment.share
    if share and not share.is_owner:
        text = (
            f"only {share.owner} may change the volume group {group}, since several hosts use it.\n"
            f"  Run this command on {share.owner}, or first make this host the owner, "
            "which moves no guest:\n"
            f"    mdcadm --failover-move {spec.name} {node} --owner-only"
        )
        return Notice(keeper_pid, text, is_refusal=True)
    cause = (
        "the volumes of other hosts' guests are protected"
        if assignment.may_change
        else f"the move of {spec.name} has ended"
    )
    text = f"the volume group {group} is locked until {cause}. Waiting; see mdcadm --why"
    return Notice(keeper_pid, text, is_refusal=False)


class _Lock(NamedTuple):
    fd: int
    path: Path
    keeper: subprocess.Popen[bytes]
    devices: Devices

    def is_abandoned(self, job: Job, notice: Notice | None) -> bool:
        """Return whether the keeper has ended, and the host has given up the job's arrays."""
        if self.keeper.poll() is None:
            return False
        # The keeper deletes the notice when the arrays go. A user may have activated them since.
        has_left = notice is None and job.action is not Action.RUN
        return has_left or not any(map(self.devices.exists, self.devices.arrays))


class VolumeGroupLocks:
    def __init__(self, root: Path, mailbox: Mailbox) -> None:
        self._root, self._mailbox = root, mailbox
        self._locks: dict[str, _Lock] = {}
        self._dismissed: list[subprocess.Popen[bytes]] = []
        # An earlier agent may have left keepers.
        self._noted = {x.name.removesuffix(_SUFFIX) for x in mailbox.directory.glob(f"*{_SUFFIX}")}

    def _notice_path(self, group: str) -> Path:
        return self._mailbox.directory / f"{group}{_SUFFIX}"

    def holds(self, group: str) -> bool:
        """Return whether the agent's own LVM commands would wait in vain for the lock."""
        return group in self._noted

    @property
    def holds_any(self) -> bool:
        return bool(self._noted)

    async def lock(
        self, run: Run, group: str, devices: Devices, spec: Spec, assignment: Assignment
    ) -> bool:
        """Return whether the group is locked now. It is not while an LVM command changes it."""
        if self._is_kept(group):
            return True
        try:
            path = self._root / (await locking_directory(run)).lstrip("/") / f"V_{group}"
            if not self._is_kept(group):
                self._hand_over(group, path, devices, spec, assignment)
        except OSError as error:
            log.warning("the volume group %s is not locked yet: %s", group, error)
            return False
        return True

    def _is_kept(self, group: str) -> bool:
        if (lock := self._locks.get(group)) is None or lock.keeper.poll() is not None:
            return False
        return _is_at(lock.fd, lock.path)

    def _hand_over(
        self, group: str, path: Path, devices: Devices, spec: Spec, assignment: Assignment
    ) -> None:
        """Lock the file, and start a keeper. Any earlier one ends when the notice has changed."""
        fd, package_parent = _lock(path), Path(mdcluster.__file__).parents[1]
        paths = package_parent, self._notice_path(group), path
        try:
            keeper = subprocess.Popen(
                (sys.executable, "-ISc", _KEEPER, *paths, *map(devices.size_path, devices.arrays)),
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                pass_fds=[fd],
                env={},
                cwd="/",
                start_new_session=True,
            )
        except OSError:
            os.close(fd)
            raise
        self._close(group)
        self._locks[group] = _Lock(fd, path, keeper, devices)
        self._noted.add(group)
        try:
            self._write(group, keeper.pid, spec, assignment)
        finally:
            assert keeper.stdin
            keeper.stdin.close()

    def _write(self, group: str, keeper_pid: int, spec: Spec, assignment: Assignment) -> None:
        plan = self._mailbox.plan()
        notice = _notice(keeper_pid, group, spec, assignment, plan.setup.node)
        if any(group in groups_of(join.spec) for join in plan.joins):
            notice = notice._replace(awaits_arrays=True)
        elif not notice.is_refusal and any(
            job.spec.name == spec.name and job.action is not Action.RUN for job in plan.jobs
        ):
            # A waiting command could keep the arrays open, and so wait for ever.
            text = f"this host is giving up the volume group {group}; see mdcadm --cluster"
            notice = Notice(keeper_pid, text, is_refusal=True)
        if notice != Notice.read(path := self._notice_path(group)):
            replace_file(path, json.dumps(notice).encode(), Sync.NOTHING)

    def release(self, group: str) -> None:
        if group in self._noted:
            self._notice_path(group).unlink(missing_ok=True)
            self._noted.remove(group)
            self._close(group)

    def _close(self, group: str) -> None:
        if lock := self._locks.pop(group, None):
            os.close(lock.fd)
            self._dismissed.append(lock.keeper)

    def follow(self, jobs: Iterable[Job | Join]) -> None:
        """Bring the notices up to date, and release the locks that no failover needs any longer.

        The lock of a failover that has stopped here lasts as long as this host has the arrays.
        """
        self._dismissed = [one for one in self._dismissed if one.poll() is None]
        ranked = sorted(jobs, key=self._rank) if self._noted else ()
        by_group = {group: job for job in ranked for group in groups_of(job.spec)}
        for group in [*self._noted]:
            job, lock = by_group.get(group), self._locks.get(group)
            with suppress(OSError):  # The next tick tries again.
                notice = Notice.read(self._notice_path(group))
                is_alone = job and job.assignment.share is None and job.assignment.may_change
                has_left = isinstance(job, Job) and (
                    lock.is_abandoned(job, notice) if lock else notice is None
                )
                if job is None or is_alone or has_left:
                    self.release(group)
                elif notice:
                    self._write(group, notice.keeper_pid, job.spec, job.assignment)

    def _rank(self, job: Job | Join) -> int:
        """Of those that name a group, the highest counts. The job of an earlier run stays in the
        plan, even after its group has passed to another failover."""
        if isinstance(job, Join):
            return 3
        return 2 if job.action is Action.RUN else int(job.spec in self._mailbox.plan().candidacies)


def _is_at(fd: int, path: Path) -> bool:
    """The last holder of the lock deletes the file, and a deleted file keeps nobody out."""
    try:
        return os.path.samestat(os.fstat(fd), path.stat())
    except FileNotFoundError:
        return False


def _lock(path: Path) -> int:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        if not _is_at(fd, path):
            raise BlockingIOError(f"LVM has replaced {path}")
    except OSError:
        os.close(fd)
        raise
    return fd
