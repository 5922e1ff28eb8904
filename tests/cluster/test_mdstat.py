"""The daemon's copy of /proc/mdstat, and its bind mount over the kernel's file."""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.cluster.support.command_results import create, mdcadm
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.traced import VERY_SLOW, TracedCluster

pytestmark = pytest.mark.cluster

KERNEL = """\
Personalities : [raid1]
md0 : active raid1 sdb1[1] sda1[0]
      1046528 blocks super 1.2 [2/2] [UU]

unused devices: <none>
"""


def test_each_node_keeps_an_up_to_date_copy(tmp_path: Path) -> None:
    with TracedCluster(tmp_path, settings=VERY_SLOW) as cluster:
        cluster.start_all()
        cluster.create("r", [cluster.image(f"m{leg}", 29) for leg in range(2)])
        copies = [daemon.base / "run/mdstat" for daemon in cluster.live_daemons]

        def all_show(pattern: str) -> bool:
            return all(c.exists() and re.search(pattern, c.read_text()) for c in copies)

        cluster.until(lambda: all_show("resync = +[1-9]"), "the resync is told on every node")
        assert {copy.stat().st_mode & 0o777 for copy in copies} == {0o644}
        cluster.set_sync_speed(0)
        cluster.until_in_sync("r")
        shown = mdcadm(cluster["a"], "--mdstat").out
        assert "md_r : active raid1" in shown and "[2/2] [UU]" in shown
        cluster.until(lambda: all_show(rf"\A{re.escape(shown)}\Z"), "they are up to date")
        assert cluster["a"].stop() == 0
        assert not copies[0].exists()


class NamespaceShell:
    """A shell in its own PID and mount namespaces, so that its mounts are invisible outside."""

    def __init__(self, shell: subprocess.Popen[str]) -> None:
        self._shell = shell

    def __call__(self, command: str) -> str:
        """Run `command` in the shell, and return its output."""
        assert self._shell.stdin is not None and self._shell.stdout is not None
        self._shell.stdin.write(f"{command}\necho; echo .\n")
        self._shell.stdin.flush()
        return "".join(iter(self._shell.stdout.readline, ".\n"))[:-1]


@contextmanager
def namespace_shell() -> Iterator[NamespaceShell]:
    command = ["unshare", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child", "sh"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, bufsize=1) as shell:
        yield NamespaceShell(shell)
        assert shell.stdin is not None
        shell.stdin.close()
        shell.wait(TIMEOUT_S)


@pytest.mark.soak
@pytest.mark.skipif(os.geteuid() != 0, reason="mounts take root")
def test_bound_over_the_kernels_file_as_long_as_it_is_kept_up_to_date(tmp_path: Path) -> None:
    target = tmp_path / "proc-mdstat"
    settings = f"[mdstat]\nbind = '{target}'\n"
    with TracedCluster(tmp_path, 1, settings=settings) as cluster, namespace_shell() as sh:
        daemon = cluster["a"]

        def start() -> str:
            own = "unshare --mount --propagation slave"  # systemd gives a service such a namespace
            sh(f"{own} {' '.join(daemon.command())} >{tmp_path}/log 2>&1 & pid=$!")
            return sh("echo $pid").strip()

        def shows(*names: str) -> bool:
            text = sh(f"cat {target}")
            return re.findall(r"^(md\w+) :", text, re.MULTILINE) == [*names]

        def bound() -> bool:
            return shows("md0", "md_r")

        def itself() -> bool:
            return sh(f"cat {target}") == KERNEL

        sh("mount --make-rshared /")
        pid = start()
        cluster.until(lambda: bool(daemon.status().lease_ms_left), "it is writer")
        assert create(daemon, "r", *(cluster.image(f"m{leg}", 13) for leg in range(2))).code == 0
        target.write_text(KERNEL)  # Simulate the loading of md's kernel module.
        cluster.until(bound, "the copy is bound over it")
        assert target.read_text() == KERNEL, "outside nothing is bound"
        assert sh(f"cat {target}").endswith("\nunused devices: <none>\n"), "no empty lines follow"

        # The copy must follow changes of the kernel's own arrays.
        target.write_text(KERNEL.replace("[2/2] [UU]", "[2/1] [U_]"))
        cluster.until(
            lambda: "[2/1] [U_]" in sh(f"cat {target}"), "what the kernel says shows through"
        )
        target.write_text(KERNEL)
        cluster.until(lambda: "[2/1]" not in sh(f"cat {target}"), "and again")

        # The mount is removed while the daemon is frozen, so that the copy cannot stay stale.
        sh(f"kill -STOP {pid}")
        cluster.until(itself, "it is taken off")
        sh(f"kill -CONT {pid}")
        cluster.until(bound, "it is bound again")

        # If the daemon is killed, its child process removes the mount.
        sh(f"kill -9 {pid}; wait {pid}")  # Until it has exited, it locks the state directory.
        cluster.until(itself, "it is taken off")

        # If the child is killed too, the next daemon unmounts the stale copy before reading.
        pid = start()
        cluster.until(bound, "it is bound again")
        sh(f"kill -9 $(cat /proc/{pid}/task/*/children) {pid}; wait {pid}")
        assert bound()
        pid = start()
        target.write_text(KERNEL.replace("md0", "md1"))
        cluster.until(lambda: shows("md1", "md_r"), "the kernel's file is read, and no copy")

        sh(f"kill {pid}; wait {pid}")
        assert shows("md1")
