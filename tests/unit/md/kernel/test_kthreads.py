"""Tests of finding md's kernel threads, in a fake /proc."""

import shutil

from mdcluster.md.kernel.linux.kthreads import KernelThreads


def spawn(proc, pid, name):
    (proc / str(pid)).mkdir(exist_ok=True)
    (proc / str(pid) / "comm").write_bytes(name + b"\n")
    return proc / str(pid)


def test_one_scan_serves_all_arrays(tmp_path, monkeypatch):
    first, second = spawn(tmp_path, 1, b"md_a_raid1"), spawn(tmp_path, 2, b"md_b_raid1")
    threads = KernelThreads(tmp_path)
    assert threads.find("md_a_raid1") == first
    with monkeypatch.context() as patches:
        patches.setattr("os.scandir", None)
        assert threads.find("md_b_raid1") == second


def test_a_thread_that_has_ended_or_whose_id_was_reused(tmp_path):
    threads = KernelThreads(tmp_path)
    assert threads.find("md_a_raid1") is None
    assert spawn(tmp_path, 1, b"md_a_raid1") == threads.find("md_a_raid1")
    spawn(tmp_path, 1, b"not utf-8 \xff")
    assert spawn(tmp_path, 2, b"md_a_raid1") == threads.find("md_a_raid1")
    shutil.rmtree(tmp_path / "2")
    assert threads.find("md_a_raid1") is None


def test_a_new_array_costs_a_read_of_its_own_thread_only(tmp_path, monkeypatch):
    threads, read = KernelThreads(tmp_path), []
    name_of = threads._name_of
    monkeypatch.setattr(threads, "_name_of", lambda pid: read.append(pid) or name_of(pid))
    for pid in range(1, 20):
        assert threads.find(f"md_{pid}_raid1") is None
        assert spawn(tmp_path, pid, b"md_%d_raid1" % pid) == threads.find(f"md_{pid}_raid1")
    assert len(read) == 19
