"""The areas of the suite `vm`, and the one test per area that the suite `vm-core` runs."""

import re
from typing import NamedTuple


class Area(NamedTuple):
    files: str  # space-separated file names, without `test_` and `.py`
    core: str


AREAS = {
    "lab": Area(
        "lab teardown",
        "test_lab.py::test_a_power_cut_takes_what_was_not_synced_and_leaves_what_was[6.12]",
    ),
    "driver": Area(
        "kernel_port kernel_fitness block_size preemption selftest traces",
        "test_kernel_port.py::test_a_sample_of_the_driver_suite[6.12]",
    ),
    "gates": Area(
        "error_gate multipath dead_box many_arrays nvme_box nvme_paths sites",
        "test_error_gate.py::test_nothing_is_acknowledged_early[6.12-raid1-600-writes]",
    ),
    "failover": Area(
        "proofs two_guests stay_up policy_leave clock failover blank_slots "
        "failover_faults lost_uplink failover_nfs failover_stacks failover_pause "
        "failover_layouts failover_changes shared_volumes",
        "test_proofs.py::test_writer_killed_in_resync[6.12-0]",
    ),
    "fencing": Area(
        "reservations reservations_multipath reservations_nvme returning_paths lio_abort watchdog "
        "pulled_cable",
        "test_reservations.py::test_power_cut_then_freeze_then_release[6.12]",
    ),
    "sites": Area(
        "site_loss",
        "test_site_loss.py::test_a_site_loses_power[6.12-reservations-0-1]",
    ),
    "disks": Area(
        "bad_disks last_copy medium_errors hanging_disks pulled_disks thin_pool flush plain_md "
        "md_state write_cache "
        "storage_test re_add_faults",
        "test_medium_errors.py::test_a_repair_and_a_replacement_lose_neither_sector[6.1-1]",
    ),
    "changes": Area(
        "applies changes copies per_node large_disks disk_names split syncs thin_luns thin_walk",
        "test_changes.py::test_re_add_copies_what_any_host_has_written_and_no_more[6.1-0]",
    ),
    "exclusive": Area(
        "exclusive unowned serve trials",
        "test_exclusive.py::test_ext4_moves_to_a_survivor[6.12-0]",
    ),
    "adoption": Area(
        "adoption cures_adoption md_cluster",
        "test_adoption.py::test_adopt_and_release[6.1]",
    ),
    "reports": Area(
        "external_views mdstat spectator health",
        "test_external_views.py::test_all_reports_agree[6.1-0]",
    ),
    "host": Area(
        "boot setup package systemd hosts hosts_reservations hosts_watchdog unit_templates udev "
        "cures shutdown doctor_fix debian13 hung_restart",
        "test_boot.py::test_recipe[6.12]",
    ),
    "upgrade": Area(
        "upgrade upgrade_failover upgrade_guests",
        "test_upgrade.py::test_rolling_upgrade_under_a_mounted_array[6.12]",
    ),
    "neighbours": Area(
        "ocfs2 on_top pacemaker libvirt machines migration_tls guests pool spread sealing_key",
        "test_ocfs2.py::test_survivors_stay_up[6.12-agent]",
    ),
}
AREA_OF = {f"test_{file}.py": name for name, area in AREAS.items() for file in area.files.split()}
CORE = {area.core for area in AREAS.values()}


def is_core(item, *, any_kernel):
    """Whether `vm-core` runs this test. `any_kernel` ignores the kernel in the test's ID."""
    if not any_kernel:
        return name_of(item) in CORE
    return _without_kernel(name_of(item)) in map(_without_kernel, CORE)


def _without_kernel(name):
    return re.sub(r"\[[\d.+]+", "[", name)


def name_of(item):
    """Return the test's ID relative to `tests/vm`, without the group that xdist appends."""
    return f"{item.path.name}::{item.name}"
