"""A cluster of real daemons for the benchmarks, and helpers for files and commands."""

import os
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from mdcluster.control.arrays import ArrayDetail
from mdcluster.control.verbs import ArrayArgs, CreateArgs, MemberArgs, StopArgs, Verb
from tests.cluster.support import fork_server
from tests.cluster.support.harness import TIMEOUT_S, Cluster, Daemon


class BenchLab(Cluster):
    """A cluster with helpers that create, stop and repair arrays for measurements."""

    def _daemon(self, name: str, port: int) -> Daemon:
        daemon = super()._daemon(name, port)
        daemon.launch = fork_server.execute  # A fork would distort start-up time and memory use.
        return daemon

    def create_array(self, name: str, images: list[Path], *, clean: bool) -> ArrayDetail:
        """Create a RAID1 and wait until all live nodes run it."""
        paths = tuple(str(image) for image in images)
        args = CreateArgs(new_proposal(), name, 1, len(paths), paths, assume_clean=clean)
        self.writer().request(Verb.CREATE, args)
        self.until(
            lambda: len(self.detail(name).running) == len(self.live_daemons),
            f"all nodes run {name}",
        )
        return self.detail(name)

    def stop_array(self, name: str) -> None:
        self.writer().request(Verb.STOP, StopArgs(new_proposal(), name))

    def re_add(self, name: str, device: str) -> None:
        """Re-add a failed member and wait until it is in sync."""
        self.writer().request(Verb.READD, MemberArgs(new_proposal(), name, device))
        self.until(
            lambda: not self.detail(name).sync and self._all_in_sync(name), f"{name} is whole"
        )

    def _all_in_sync(self, name: str) -> bool:
        return all(member.state == "in_sync" for member in self.detail(name).members)

    def detail(self, name: str) -> ArrayDetail:
        with self.writer().client() as client:
            return client.query(Verb.DETAIL, ArrayArgs(name), ArrayDetail)

    def others(self, one: Daemon) -> list[Daemon]:
        return [daemon for daemon in self.live_daemons if daemon is not one]


@contextmanager
def lab(base: Path, nodes: int, *, keys: bool = False) -> Iterator[BenchLab]:
    """Yield a running cluster with default settings and an empty image directory."""
    base.mkdir()
    with BenchLab(base, nodes) as made:
        if keys:
            made.use_keys()
        made.start_all()
        yield made


def fill_random(image: Path, mib: int) -> Path:
    """Fill an image with random data, so that it has no holes and differs from other images."""
    block = os.urandom(1 << 20)
    with image.open("wb") as file:
        for _ in range(mib):
            file.write(block)
        os.fsync(file.fileno())
    return image


def drop_page_cache(*files: Path) -> None:
    """Drop these files from the page cache."""
    for path in files:
        fd = os.open(path, os.O_RDONLY)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        os.close(fd)


def clean_environment() -> dict[str, str]:
    """Return a minimal environment, without variables that change which files Python uses."""
    return {"PATH": os.environ.get("PATH", os.defpath), "LANG": "C.UTF-8", "HOME": "/"}


def script_path(command: str) -> str:
    """Return the path of a console script in this virtual environment."""
    return str(Path(sys.executable).with_name(command))


def run(*words: str) -> None:
    """Run a command in a minimal environment and wait for it to succeed."""
    subprocess.run(
        words, env=clean_environment(), stdout=subprocess.DEVNULL, timeout=TIMEOUT_S, check=True
    )


def new_proposal() -> str:
    return str(uuid.uuid4())
