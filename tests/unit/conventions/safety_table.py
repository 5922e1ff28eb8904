"""What a user loses who ignores a warning, a finding or a setting. The verdicts are model-labelled.

`test_safe_by_default.py` keeps these tables in step with the source. Before you add a row, read the
code behind the warning. If no verdict of `safety_verdicts.py` is true, make the state safe, or
refuse it.
"""

from tests.unit.conventions.safety_verdicts import (
    Declared,
    Fault,
    Harmless,
    Overridden,
    Prevented,
    Refused,
    Relayed,
    Requested,
    Verdict,
)

# fmt: off
WARNINGS: dict[str, Verdict | tuple[Verdict, ...]] = {
    "config/checks:_duplicate_fence_options": Prevented(
        "An agent does not count as a fence for nodes with one target."),
    "config/checks:_ip_version_mismatches": Harmless(
        "Nodes that cannot connect form no quorum together."),
    "config/clusterips:_warnings": Harmless(
        "A mistyped line leaves a node unreachable, or oddly named."),
    "control/access:group_warnings": Harmless("Without the group, only root can query the daemon."),
    "control/checkup:errors": Relayed("It builds the findings of its callers."),
    "control/checkup:warnings": Relayed("It builds the findings of its callers."),
    "control/server:ControlServer._listen": Harmless("The socket stays closed to the group."),
    "control/server:_Client._answer": Harmless(
        "The client gets an error, and --history has the outcome."),
    "core/rules/copies/importing:_risks": Requested(
        "--import-clone overwrites or joins only the snapshots that it names, once confirmed.",
        "unit/members/test_clones.py::test_an_import_has_the_data_of_one_moment", count=4),
    "core/rules/copies/survivors:release_warning": Overridden(
        "Plain md would read the outvoted member.",
        "unit/core/rules/test_lasting_trust.py::"
        "test_an_array_with_an_outvoted_member_is_repaired_before_its_release", "--accept-risk"),
    "core/rules/data_loss:loss_warning": (
        Requested(
            "--zero-superblock ends a stopped array with its last disk, whose data stays.",
            "cluster/test_good_copies.py::"
            "test_zeroing_the_wrong_disk_is_reported_and_can_be_undone"),
        Overridden(
            "Plain md returns filler for unreadable sectors.",
            "unit/requests/test_acceptance.py::"
            "test_a_release_with_unreadable_sectors_needs_the_name_of_its_array",
            "--accept-risk"),
        Overridden(
            "A shrink cuts data off.",
            "unit/requests/test_acceptance.py::test_a_shrink_needs_the_name_of_its_array",
            "--accept-risk"),
    ),
    "daemon/checks/advice:_deletions": Harmless(
        "A deleted NVMe disk is a failed member until it is connected again."),
    "daemon/checks/advice:_nvme_failover": Harmless(
        "A slow change of path fails the member on all nodes."),
    "daemon/checks/advice:_refused_resources": Harmless(
        "A starved host loses its lease, and is fenced.", count=2),
    "daemon/checks/advice:_stalls": Harmless("I/O waits longer for a dead box."),
    "daemon/checks/advice:_vendor_kernel": Harmless(
        "The work-arounds for old kernels only cost speed."),
    "daemon/checks/advice:_virtual_watchdog": Prevented(
        "A virtual host's watchdog does not count as a fence."),
    "daemon/checks/advice:_volatile_keys": Prevented(
        "Reservations that a disk can forget do not count as a fence."),
    "daemon/checks/advice:advice": Relayed("It collects this module's advice.", count=2),
    "daemon/checks/advice:daemon_advice": Relayed("It adds `_refused_resources`."),
    "daemon/checks/advice:manual_advice": Relayed(
        "It collects the advice that set-up shows.", count=3),
    "daemon/checks/advice:takeover_advice": Harmless("It only estimates the time of a takeover."),
    "daemon/checks/checkup:NodeChecker._check_in_thread": Harmless("Only the check has hung."),
    "daemon/checks/checkup:NodeChecker._check_members": Relayed(
        "It collects the members' findings, and notes a host that only votes.", count=3),
    "daemon/checks/checkup:NodeChecker._result": Harmless(
        "A failing agent confirms no fence, so the takeover waits."),
    "daemon/checks/checkup:NodeChecker.check": Relayed(
        "It collects the findings of the host and the witness.", count=2),
    "daemon/checks/checkup:NodeChecker.check_fencing": Relayed(
        "It collects the findings of the host."),
    "daemon/checks/checkup:_array_findings": (
        Fault("Copies that differ in written data mean that the storage has damaged one."),
        Harmless("A faulty spare leaves the array complete."),
    ),
    "daemon/checks/checkup:_host_findings": Harmless(
        "A node that does not start at boot runs no array."),
    "daemon/checks/checkup:_path_findings": Harmless(
        "A lost path or member costs redundancy, and no node reads a failed member.", count=2),
    "daemon/checks/checkup:_unapplied_changes": Harmless(
        "The daemon keeps the settings that it has checked.", count=2),
    "daemon/checks/checkup:_unfinished_check_advice": Harmless(
        "An interrupted check or repair keeps its place and its trust."),
    "daemon/checks/checkup:_unlisted_voters": Harmless(
        "The committed voters count, and not those of clusterips."),
    "daemon/checks/config:_fencing_gaps": Harmless(
        "Without a fence, recovery waits for --fence-ack.", count=2),
    "daemon/checks/config:configuration_findings": Relayed(
        "It collects the findings of the configuration.", count=3),
    "daemon/checks/config:other_stack_dangers": Relayed("It passes on `corosync_dangers`."),
    "daemon/checks/config:witness_findings": Relayed("It passes on `quorum_warnings`."),
    "daemon/checks/dangers:find_dangers": Refused(
        "No upgrade or start goes ahead on a damaged journal.",
        "unit/daemon/test_dangers.py::"
        "test_a_journal_that_the_next_daemon_could_not_read_is_a_danger"),
    "daemon/checks/failovers:nested_mounts": Refused(
        "No change lets nested mounts meet, and the writer keeps old pairs apart.",
        "unit/requests/test_failover.py::test_nested_mount_points_need_separate_candidates"),
    "daemon/checks/failovers:unlisted_guests": Harmless(
        "The hook refuses that guest's start, and --check says so before the upgrade."),
    "daemon/checks/failovers:unstorable_guests": Prevented(
        "The guests stay in the hosts' sets until the guest area has them all."),
    "daemon/checks/failovers:_sealing_dangers": Prevented(
        "Without a key, no guest starts from a blank TPM, and no stored secret is dropped."),
    "daemon/checks/fencing:fencing_dangers": (
        Refused(
            "A disk whose commands outlast the fence does not become a member.",
            "unit/members/test_members.py::"
            "test_only_a_new_disk_is_refused_for_its_command_timeout"),
        Prevented("A method that cannot work does not count, so the takeover waits."),
    ),
    "daemon/checks/host:_kernel_panic_warnings": Harmless(
        "A host that panics is fenced like any crashed host."),
    "daemon/checks/host:_queue_timeout_problems": Refused(
        "A writable start clears the timeout, or is refused.",
        "unit/daemon/test_kernel_fitness.py::test_the_queue_timeout_is_cleared_or_else_refused"),
    "daemon/checks/host:_untested_kernel_warnings": Refused(
        "A new kernel starts arrays only after its self-test.",
        "unit/daemon/test_kernel_fitness.py::"
        "test_a_new_kernel_is_tested_once_before_its_first_start"),
    "daemon/checks/host:findings": Relayed("It collects the findings of the host.", count=10),
    "daemon/checks/kernel:_problems": Refused(
        "Such a kernel starts no writable array.",
        "unit/daemon/test_kernel_fitness.py::"
        "test_a_missing_module_refuses_starts_until_it_is_installed", count=4),
    "daemon/checks/kernel:_ungated_arrays": Refused(
        "Such an array stops the upgrade, and none starts any more.",
        "unit/daemon/test_kernel_fitness.py::test_an_array_without_gates_is_a_danger"),
    "daemon/checks/kernel:kernel_dangers": Relayed("It passes on `_problems`."),
    "daemon/checks/open_ports:keyless_links": Overridden(
        "Whoever reaches the port would be root.",
        "unit/daemon/test_access.py::test_without_keys_every_address_must_be_private",
        "network.private"),
    "daemon/checks/open_ports:open_exports": Overridden(
        "Whoever reaches the port could read and write the array.",
        "unit/daemon/test_access.py::test_exports_that_would_not_start_are_found",
        "network.private"),
    "daemon/checks/open_ports:open_witness": Overridden(
        "Others could forge the witness's commits.",
        "unit/daemon/test_access.py::"
        "test_etcd_needs_tls_and_a_login_unless_its_address_is_private", "network.private"),
    "daemon/checks/sites:_quorum_warnings": Harmless("The arrays wait after such a loss.", count=2),
    "daemon/checks/sites:site_warnings": Harmless(
        "A member or node without a site only loses the benefits of one.", count=5),
    "daemon/checks/volume_groups:autoactivation_dangers": Prevented(
        "The packaged udev rule stops that activation."),
    "daemon/checks/writable_files:writable_files": Refused(
        "Any local user could become root.",
        "unit/daemon/test_access.py::test_a_file_that_anyone_can_change_is_refused"),
    "daemon/checks/write_caches:cache_dangers": Overridden(
        "A power cut of the storage would drop writes.",
        "unit/requests/test_write_caches.py::test_a_cache_that_stays_on_is_refused_despite_force",
        "--protected-cache"),
    "daemon/frontend:Frontend._add_mesh_status": Relayed(
        "It repeats the warnings of revocations and reservations."),
    "daemon/frontend:Frontend._live_findings": Relayed(
        "It collects the warnings of clones, keys and reservations.", count=3),
    "daemon/frontend:Frontend._reservation_problems": Prevented(
        "A member that cannot be preempted keeps that method from confirming."),
    "daemon/frontend:Frontend._watchdog_advice": Relayed("It passes on `kept_pretimeout_text`."),
    "daemon/keys:departure_warnings": Harmless(
        "A node that is being removed is trusted as before, until it has left."),
    "daemon/keys:key_change_warnings": Harmless(
        "The link keeps what it had, and carries no guest's secrets without keys."),
    "daemon/leave_record_writer:write_leave_records": Harmless(
        "The others wait for this node, or fence it.", count=2),
    "daemon/main:_check": Relayed("It prints the findings of --check.", count=2),
    "daemon/main:_check_addresses": Harmless(
        "A node with a wrong address does not connect.", count=3),
    "daemon/main:_run_node": Relayed(
        "It logs the secrets that it has closed, or why it cannot start.", count=2),
    "daemon/mdstat/bind_mount:TemporaryBindMount._on_child_exit": Harmless(
        "Only the view in /proc/mdstat is affected."),
    "daemon/mdstat/bind_mount:TemporaryBindMount.close": Harmless(
        "Only the view in /proc/mdstat is affected."),
    "daemon/mdstat/publisher:MdstatCopy._refresh": Harmless("Only the copy of mdstat is old."),
    "daemon/monitors/carrier:report_carrier": Harmless(
        "The link only decides which half of a tie continues.", count=2),
    "daemon/monitors/fail_fast:failing_fast": Harmless("I/O waits longer for a dead box."),
    "daemon/monitors/kernel_fitness:KernelFitness._look": Refused(
        "An unfit kernel starts no array.",
        "unit/daemon/test_kernel_fitness.py::test_a_fault_lasts_until_a_test_by_hand_passes"),
    "daemon/monitors/kernel_fitness:_clear_queue_timeout": Prevented(
        "The daemon clears the timeout."),
    "daemon/monitors/write_caches:CacheKeeper._keep_off": Fault(
        "A disk that accepted the switch when it was added now refuses it."),
    "daemon/peers:Peers.add_mesh_status": Relayed("It repeats the warnings about keys."),
    "daemon/peers:Peers.departure_warnings": Relayed("It passes on `departure_warnings`."),
    "daemon/revocation:Revocations._remaining_vote_warnings": Fault(
        "Only a stolen key makes that vote a threat, and a plain reload is refused."),
    "daemon/revocation:Revocations.revoke_before_stop": Relayed(
        "It logs a revocation, and the vote that remains.", count=3),
    "daemon/revocation:_load_names": Harmless("Messages name the revoked node by its UUID."),
    "daemon/revocation:_save_names": Harmless(
        "After a restart, messages name the revoked node by its UUID."),
    "daemon/secret_files:exposures": Refused(
        "A readable secret is closed, or the start is refused.",
        "unit/daemon/test_access.py::test_a_secret_that_cannot_be_closed_is_refused"),
    "daemon/secret_files:node_secrets": Relayed("It lists the files for `exposures`.", count=4),
    "daemon/service:Service._log_config_warnings": Relayed("It logs the findings of --check."),
    "daemon/service:Service._read_files": Relayed("It logs the secrets that it has closed."),
    "daemon/service:Service._start": Relayed("It logs the warnings of revocations."),
    "daemon/service:Service._until_stopped": Harmless(
        "A node that does not stop cleanly is fenced and resynced."),
    "daemon/service:Service.reload": Relayed(
        "It logs the warnings about keys, and the settings that need a restart."),
    "daemon/service:_log_arrays_left_running": Harmless(
        "The others wait for this node, or fence it."),
    "daemon/service:_log_reload_error": Harmless("The daemon keeps its settings."),
    "daemon/shutdown_guard/deadline:start_deadline": Harmless(
        "The host is shutting down, and is reset or hangs.", count=2),
    "daemon/shutdown_guard/guard:Guard._cut_off_users": Harmless(
        "The clients get no answer, instead of a wrong one."),
    "daemon/shutdown_guard/guard:Guard._terminate_users": Harmless("The host is shutting down."),
    "daemon/shutdown_guard/guard:Guard._wait_for_stuck_arrays": Harmless("The shutdown waits."),
    "daemon/shutdown_guard/guard:Guard.run": Harmless(
        "The held writes fail, and were never acknowledged."),
    "daemon/startup:_Cleanup.close_devices": Prevented(
        "The lock stays, so the node does not count as fenced."),
    "daemon/startup:_Cleanup.release_state_lock": Prevented(
        "No daemon starts before that write has ended."),
    "daemon/startup:_open_state_dir": Harmless(
        "The torn record was never synced, so no node relied on it."),
    "daemon/startup:_warn_of_useless_hold": Harmless("The setting has no effect."),
    "daemon/storage_test/sessions:StorageTests._clean_up": Harmless(
        "Only test data remains on blank LUNs."),
    "failover/agent/agent:Agent._prepare_units": Harmless("The start reports the same error."),
    "failover/agent/agent:Agent.save": Harmless("The daemon hears of no stop, so nothing moves."),
    "failover/agent/run:Run._change_course": Harmless(
        "The services pause or end, and synced data stays.", count=2),
    "failover/agent/run:Run._serve": Harmless("The failover stops, and is tried elsewhere."),
    "failover/agent/run:Run._tell_parts": Harmless(
        "Another host gets the array only after a stop or a fence."),
    "failover/agent/run:Run._try_to_stop": Harmless("No other host mounts the array meanwhile."),
    "failover/guests/moves/source:MoveSource._hold_back": Harmless(
        "A failed migration leaves one running copy."),
    "failover/guests/moves/source:MoveSource._kill": Harmless(
        "The guest loses its power, and restarts on the same disks."),
    "failover/guests/moves/duties:Duties.end_arrivals": Harmless("That copy has never run."),
    "failover/guests/part:Guests._send": Harmless("The guests that are due start later."),
    "failover/guests/part:Guests._watch": Prevented("The agent kills the second copy."),
    "failover/guests/part:Guests._tend": Harmless("The guest restarts on the same disks."),
    "failover/guests/moves/sending:GuestMigration._end_backup": Harmless(
        "The guest keeps its disks, and the backup reports its failure."),
    "failover/guests/moves/sending:GuestMigration._resume": Harmless("The guest stays paused."),
    "failover/guests/moves/sending:GuestMigration.run": Harmless("The guest migrates through ssh."),
    "failover/guests/moves/transport:choose": Harmless("The guest migrates through ssh."),
    "failover/host/commands:CommandOutcome.logged_summary": Harmless(
        "The caller handles the failure."),
    "failover/host/lvm_locks:VolumeGroupLocks.lock": Prevented("The move waits for the lock."),
    "failover/host/nfs:lock_warnings": Overridden(
        "Clients would lose their locks in a move.",
        "unit/handlers/test_failover_overrides.py::test_a_finding_needs_the_name_of_the_array",
        "--accept-risk"),
    "failover/host/prober:Prober.probe": Harmless("One test of the file system is left out."),
    "failover/model/mount_warnings:mount_warnings": Harmless(
        "The hidden files stay on the host's own disk."),
    "failover/parts/units:Units._rearm": Harmless("The unit is started again in place."),
    "failover/parts/users:OtherUsers._signal": Harmless(
        "A stop ends the array's other users, whose synced data stays."),
    "failover/parts/users:OtherUsers.stop": Harmless(
        "The unmount and the detachment flush first.", count=2),
    "failover/parts/users:unmount_in_other_namespaces": Harmless("The unmount flushes first."),
    "failover/parts/volumes:Volumes.watch": Prevented(
        "A move fails, and a group stays locked until its volumes are guarded."),
    "failover/parts/volumes:_Group._cut_off": Fault(
        "A volume was removed or converted past its guard. Its guest writes nowhere else."),
    "fence/agent/monitor:AgentMonitor._check_node": Prevented(
        "An agent that calls a running node off confirms no fence of it."),
    "fence/build:host_fencing_problems": Harmless("An agent that cannot run confirms nothing."),
    "fence/checks:agent_warnings": Harmless(
        "Such an agent confirms nothing, so the takeover waits.", count=3),
    "fence/checks:reservation_warnings": Prevented(
        "The method confirms only after a preemption on every member.", count=3),
    "fence/checks:timeout_warnings": Refused(
        "Such a disk does not become a member, and stops an upgrade.",
        "unit/daemon/test_fencing_dangers.py::test_a_command_timeout_that_outlasts_the_fence"),
    "fence/corosync:_tie_breaker_warnings": Harmless("Both sides may be switched off.", count=2),
    "fence/corosync:corosync_dangers": Refused(
        "--check fails, and with it set-up and upgrades.",
        "unit/daemon/test_dangers.py::test_a_dlm_without_fencing_is_a_danger", count=2),
    "fence/corosync:corosync_warnings": Harmless(
        "The two stacks may stop each other's side.", count=2),
    "fence/hazards:watchdog_problems": Prevented("Such a watchdog does not count as a fence."),
    "fence/reservations/path_admission:holding_keyless_paths": Harmless(
        "The disk rejects I/O without a key, which at worst fails the member.", count=2),
    "fence/reservations/path_admission:registering_new_paths": Harmless(
        "The disk rejects I/O without a key, which at worst fails the member."),
    "fence/reservations/registrations:Registrations._is_supported": Prevented(
        "The method confirms only after a preemption on every member."),
    "fence/reservations/registrations:Registrations.clear": Harmless(
        "The disk stays closed to other hosts."),
    "fence/service_locks:ServiceLocks.hold_only": Harmless(
        "An embedded array ends with its daemon, so its services cannot write."),
    "fence/stall:stall_warnings": Harmless(
        "The software above resets hosts or gives up, and synced data stays.", count=4),
    "fence/watchdog/device:Watchdog._feed": Harmless("The watchdog resets the host."),
    "fence/watchdog/device:Watchdog._log_feeding_change": Harmless(
        "It reports the end of a pause."),
    "fence/watchdog/device:Watchdog.extend": Harmless("A slow restart resets the host."),
    "fence/watchdog/device:WatchdogDevice._keep_pretimeout_off": Relayed(
        "It logs `kept_pretimeout_text`."),
    "fence/watchdog/pretimeout:kept_pretimeout_text": Harmless(
        "The host may stop earlier than the others assume, but never later."),
    "handlers/clone_monitor:clone_warnings": Refused(
        "A node that sees a clone beside its member uses neither for a start.",
        "unit/members/test_clones.py::"
        "test_a_clone_is_reported_and_erased_but_never_taken_for_the_member"),
    "handlers/clone_monitor:log_clones": Relayed("It logs `clone_warnings`."),
    "handlers/dispatcher:Dispatcher._plan_reload": Relayed(
        "A dry run shows the forecast's warnings."),
    "handlers/failover/pools:Pools._note_failure": Fault(
        "It is tried again. A guest's newest files are lost only if its owner dies first."),
    "handlers/failover/arrivals:Arrivals._ask_target": Harmless(
        "A migration that then fails leaves one running copy."),
    "handlers/failover/arrivals:_warnings": Harmless("Clients must connect to the guest again."),
    "handlers/failover/candidates:warnings": Harmless(
        "A start on that host fails, and the failover moves on."),
    "handlers/failover/commands:FailoverCommands.answer": Relayed(
        "It passes on the checks' warnings, and the users that a forced move ends.", count=3),
    "handlers/failover/commands:FailoverCommands.plan": Relayed(
        "A dry run shows the checks' warnings.", count=4),
    "handlers/failover/configuring:Configurator.check": (
        Relayed("It passes on the warnings about mount points, layers and programs.", count=3),
        Harmless(
            "A mount, layer or array that the failover lacks does not move. Its data stays.",
            count=3),
    ),
    "handlers/failover/guest_checks:Inspector.findings": Overridden(
        "--failover refuses these findings.",
        "unit/handlers/test_failover_overrides.py::"
        "test_a_guests_finding_needs_the_name_of_the_array", "--accept-risk"),
    "handlers/failover/evacuation:Evacuation.answer": Harmless(
        "A guest that has not migrated is shut down, and starts elsewhere."),
    "handlers/failover/link:AgentLink._on_lease": Prevented(
        "The services pause without their lease."),
    "handlers/failover/link:AgentLink._stay_connected": Harmless(
        "Nothing starts or moves until the agent answers."),
    "handlers/failover/link:AgentLink.findings": Overridden(
        "--failover refuses these findings.",
        "unit/handlers/test_failover_overrides.py::test_a_finding_needs_the_name_of_the_array",
        "--accept-risk"),
    "handlers/failover/link:AgentLink.publish": Harmless(
        "Nothing starts or moves until the agent has its instructions."),
    "handlers/failover/guest_power:GuestPower.plan": Requested(
        "--failover-stop with --force cuts the power of the guest that it names.",
        "unit/handlers/test_guest_commands.py::"
        "test_a_guest_that_ignores_its_button_is_turned_off_only_by_force"),
    "handlers/failover/migrations:MoveChecker._ask": Harmless(
        "A migration that then fails leaves one running copy."),
    "handlers/failover/queries:HostQueries._nfs_warnings": Relayed("It passes on `lock_warnings`."),
    "handlers/failover/queries:HostQueries.advice": Relayed(
        "It repeats the warnings of --failover.", count=3),
    "handlers/failover/queries:HostQueries.layer_warnings": Harmless(
        "The start or an lvextend fails on that host."),
    "handlers/failover/replacement:Replacer.replace_if_outdated": Harmless(
        "The old agent keeps running the failovers."),
    "handlers/failover/commands:_other_users": Harmless(
        "The move ends those users, as any stop does."),
    "handlers/fence_drill:FenceDrill.plan": Harmless(
        "The named node is fenced as in a real failure."),
    "handlers/forecast/monitor:ForecastMonitor._current_risks": Harmless(
        "The forecast says which loss would stop an array."),
    "handlers/fork_monitor:ForkMonitor.refresh": Harmless(
        "Both halves are kept until --resolve-fork names one."),
    "handlers/proposals:Proposals._changes_for": Relayed(
        "It adds the forecast's warnings to a request."),
    "handlers/proposals:Proposals.dry_run": Relayed(
        "A dry run shows the request's warnings.", count=2),
    "handlers/shutdown:Shutdown.plan": Harmless(
        "A daemon that cannot be reached, and runs no array, stays up."),
    "handlers/snapshots:LocalSnapshots._force_stop": Fault(
        "The kernel fails to stop a snapshot that was ended by force."),
    "handlers/snapshots:LocalSnapshots.stop_ended_snapshots": Requested(
        "--rejoin or --forget has named the snapshot, and overridden this reader.",
        "cluster/test_split.py::test_the_writer_dies_and_a_reader_is_lost"),
    "md/embedded/array:EmbeddedArray._read_slot_copies": Prevented("The whole array is resynced."),
    "md/embedded/driver:EmbeddedDriver._shut_down": Harmless("The stop waits for the disks."),
    "md/embedded/members:MemberSet._tolerate_bad_sector": Prevented(
        "The read goes to a mirror, or fails."),
    "md/embedded/members:MemberSet.note_error": Prevented(
        "Writes wait until every node has dropped the member."),
    "md/embedded/nbd/server:NbdServer._accept": Harmless("The client cannot connect.", count=2),
    "md/embedded/nbd/server:NbdServer._on_connection_done": Harmless(
        "The client loses its connection."),
    "md/embedded/nbd/server:NbdServer.stop": Harmless("Those requests were never acknowledged."),
    "md/embedded/nbd/server:_Connection._answer": Harmless("The client gets an error."),
    "md/embedded/nbd/server:_Connection._read": Harmless(
        "The client loses its connection.", count=2),
    "md/kernel/array:KernelArray._create": Harmless("The host's own array keeps its device."),
    "md/kernel/array:KernelArray.run": Harmless("Writes fail on this host."),
    "md/kernel/bad_sectors/rewrites:Rewrites._note": Prevented(
        "The daemon compares the rewritten sectors of a shared array."),
    "md/kernel/device/deletion:restore_parameter": Harmless(
        "Only the way in which md frees devices stays changed."),
    "md/kernel/device/link:NameLink.create": Harmless("The host's own array keeps its link."),
    "md/kernel/driver/arrays:Arrays._add": Prevented(
        "The array is started again, and resynced as after a crash."),
    "md/kernel/driver/arrays:Arrays._discard_late_assembly": Harmless(
        "The leftover array keeps its disks busy on this host."),
    "md/kernel/driver/arrays:Arrays.inherit": Fault(
        "The host has lost its state directory under a running array."),
    "md/kernel/driver/members:Members._add_guards": Fault(
        "The kernel has failed to attach a member again. The daemon keeps trying."),
    "md/kernel/driver/members:Members.add_gates": Fault(
        "The kernel has failed to attach a member again. The daemon keeps trying."),
    "md/kernel/driver/members:Members.uncover_data": Harmless(
        "Reads of those sectors fail until the next try."),
    "md/kernel/driver/read_redirects:ReadRedirects._try_end": Harmless(
        "Reads stay on the trusted mirror."),
    "md/kernel/driver/running:RunningArray.stop": Prevented(
        "The array's I/O fails or waits until it is closed."),
    "md/kernel/driver/suspension:Suspension._finish_suspend_in_background": Harmless(
        "The others rely on a confirmation or a fence, and get no confirmation."),
    "md/kernel/driver/suspension:Suspension.fail_all_io": Harmless("The I/O waits instead."),
    "md/kernel/driver/suspension:Suspension.suspend_for_stop": Harmless(
        "md's write-pending state blocks the writes too."),
    "md/kernel/driver/suspension:Suspension.try_block_reads": Fault(
        "The kernel fails to block a spectator that is also cut off."),
    "md/kernel/driver/syncs:Syncs.rewind_position": Fault(
        "md does not answer while a failed node's writes are unsettled."),
    "md/kernel/driver/syncs:Syncs.try_quiesce": Harmless("Changes wait for that I/O."),
    "md/kernel/error_gates/gates:ErrorGate._park_read_ahead": Harmless(
        "Held reads may keep a CPU busy."),
    "md/kernel/error_gates/gates:ErrorGate._poll_redirect_source": Harmless("The reads wait."),
    "md/kernel/error_gates/gates:ErrorGate._probe_closed_gate": Harmless(
        "Applications get errors."),
    "md/kernel/error_gates/gates:ErrorGate._reset_guard": Harmless(
        "The gate holds the writes that the guard fails, and the reset is retried."),
    "md/kernel/error_gates/gates:ErrorGate._step": Harmless(
        "The gate keeps its I/O, and takes the step again."),
    "md/kernel/error_gates/gates:ErrorGate.begin_outage": Prevented(
        "The I/O is held, and retried."),
    "md/kernel/linux/page_cache:PageCaches.drop_if_due": Fault(
        "The kernel fails the drop after a migration. Direct I/O is unaffected."),
    "md/kernel/linux/queueing:_update_map": Prevented(
        "The error gate above the map holds the I/O."),
    "md/kernel/parts/freezer:Freezer.refreeze": Prevented("The other program's change is undone."),
    "md/kernel/parts/local_slot:LocalBitmapSlot._read_union": Prevented(
        "The whole array is resynced."),
    "md/kernel/parts/roles:MemberRoles._put_back": Prevented("Writes stay suspended."),
    "md/kernel/parts/roles:MemberRoles._remove_unknown_device": Prevented(
        "The device is taken out again."),
    "md/kernel/parts/stale_marks:StaleMarks.restore_bitmap": Prevented("Writes stay suspended."),
    "md/kernel/sync/operation:KernelSync.stop": Fault(
        "A sector is unreadable on every member, and marking it fails too."),
    "md/kernel/udev:settle": Harmless("An open of the link may fail for a moment."),
    "md/kernel/watch/flush_monitor:FlushMonitor._reload_gate": Fault(
        "A disk has switched its cache on by itself. The daemon restores the flushes.", count=2),
    "md/thin/blank:BlankFinder.narrow": Fault(
        "The storage reports data as unmapped. Its maps are no longer trusted."),
    "members/claims:_overwrite_warning": Requested(
        "--add and --create overwrite a disk that they name. Newer data needs --accept-risk.",
        "unit/requests/test_acceptance.py::"
        "test_overwriting_newer_data_needs_the_name_of_its_array"),
    "members/claims:why_not_claim": Relayed("It collects `_overwrite_warning` into one refusal."),
    "members/discovery/path_cache:load_path_cache": Harmless("The members are found by a scan."),
    "members/discovery/registry:DeviceRegistry._write_path_cache": Harmless(
        "The next start scans for the members."),
    "members/disks/guest_areas:GuestAreas.mirror": Fault(
        "No member in sync can supply the list of guests. The recovered one is marked as lost."),
    "members/disks/guest_areas:_Survey.replace_area": Prevented(
        "The member is marked as lost, until the copy or the owner's next write succeeds."),
    "members/disks/guest_areas:_Survey.store": Fault(
        "All copies of a bundle are damaged. It is marked as outdated, so no host starts from it."),
    "members/sector_backups:SectorBackups.saver_for_sync": (
        Harmless("The overwritten data is kept in a file."),
        Fault("The storage has damaged more than the folder holds."),
    ),
    "mesh/mesh:Mesh.start": Relayed("It logs `missing_address_warnings`."),
    "mesh/refusals:RefusalLog.record": Harmless("The peer is not admitted."),
    "mesh/tcp:missing_address_warnings": Harmless("That link stays down."),
    "metrics/server:MetricsServer._listen": Harmless("Only the metrics are missing."),
    "requests/build:_add_all": Requested(
        "--add says what it has overwritten on the disk that it names.",
        "unit/members/test_members.py::test_devices_in_use_by_others_need_force"),
    "requests/build:grow": Relayed("It passes on `unused_room_warning`."),
    "requests/creation:_with_size_warning": Harmless("The larger disk's extra room is unused."),
    "requests/exclusive:with_adopted_mode": Prevented(
        "An adopted array stays on one host unless it was shared."),
    "requests/import_clone:import_clone": Relayed(
        "It passes on the risks that were confirmed.", count=2),
    "requests/requests:RequestBuilder._adopt": Requested(
        "--adopt starts from the half re-added disk that it names, and protects the better one.",
        "cluster/test_surviving_copies.py::test_adopting_a_half_re_added_member_warns"),
    "requests/requests:RequestBuilder._manage": Relayed(
        "It collects the steps' confirmations into one refusal."),
    "requests/requests:RequestBuilder._with_loss_warning": Relayed(
        "It passes on `loss_warning` and `release_warning`."),
    "requests/resize:unused_room_warning": Harmless("The array grows less than it could."),
    "requests/write_caches:kept_on_text": Relayed("It words the finding of `cache_dangers`."),
    "runtime/effects/array_records:ArrayRecords._schedule_restart": Harmless(
        "The array stays stopped on this node.", count=2),
    "runtime/effects/disks:DiskEffects._drop_nonces": Harmless("The mark lies outside the data."),
    "runtime/effects/reservations:MemberReservations._refresh_member": Prevented(
        "The method confirms only after a preemption on every member."),
    "runtime/effects/reservations:MemberReservations.clear_unless_fencing": Prevented(
        "The disk stays closed to a fenced host."),
    "runtime/effects/runner:Runner.queue_with_result": Harmless(
        "The core gets the failure as the effect's result."),
    "runtime/effects/runner:Runner.retry_on_timeout": Harmless(
        "The step is retried, or stays unconfirmed.", count=2),
    "runtime/effects/runner:logging_errors": Fault(
        "A call to md or device-mapper fails while another failure is handled."),
    "runtime/effects/snapshot_watch:SnapshotWatch._fail_reads": Fault(
        "Another program or a fault has overwritten the snapshot's disk.", count=2),
    "runtime/effects/syncs:SyncEffects._start_sync": Harmless("The sync stays due."),
    "runtime/effects/syncs:SyncEffects._stop_sync": Harmless(
        "The stop is not confirmed, so its range stays suspended."),
    "runtime/history:History._write_all": Harmless("Only the history has a gap."),
    "runtime/journal/space:FreeSpaceMonitor.run": Harmless(
        "A node that cannot store a commit does not acknowledge it."),
    "runtime/loop:Runtime.close": Prevented("No daemon starts before that write has ended."),
    "runtime/observe:EventLogger.receive": Harmless(
        "It logs the core's events, on which the core has acted."),
    "scheduling/tasks:_keep_running": Prevented(
        "The monitor starts again. The crash of a vital task stops the node."),
    "status/dry_run:_redundancy_warnings": Harmless("The array keeps a full copy.", count=2),
    "status/dry_run:_shrink_warnings": Overridden(
        "A shrink cuts data off.",
        "unit/requests/test_acceptance.py::test_a_shrink_needs_the_name_of_its_array",
        "--accept-risk"),
    "status/dry_run:describe_plan": Relayed("It collects a dry run's warnings.", count=2),
    "status/dry_run:fence_ack_plan": Requested(
        "--fence-ack is the administrator's word about the node that it names.",
        "unit/handlers/test_handler.py::test_fence_ack_is_refused_unless_it_can_take_effect"),
    "tools/commands/assembly:AssemblySelector._resolve_by_device": Harmless(
        "The cluster's own record selects the members."),
    "tools/commands/doctor:_clock_skew": Harmless("No lease depends on the time of day."),
    "tools/commands/doctor:_different_settings": Harmless(
        "Timings are committed, and other values apply only to their node or the writer."),
    "tools/commands/doctor:_different_versions": Harmless(
        "The feature level waits for the oldest node."),
    "tools/commands/doctor:_health_findings": (
        Fault("The health reports waits, lost mirrors, and disks that are damaged or overwritten."),
        Harmless("Maintenance is under way, or a disk is slow.", count=2),
    ),
    "tools/commands/doctor:_missing_path_findings": Harmless("That node loses the member sooner."),
    "tools/commands/doctor:_monitor_advice": Harmless("Only the alerts are missing."),
    "tools/commands/doctor:_new_risk_advice": Harmless(
        "The forecast says which loss would stop an array."),
    "tools/commands/doctor:_unexamined_node_findings": Harmless("Only the report is incomplete."),
    "tools/commands/changes:ChangeRunner.report_waiting": Harmless(
        "A guest that cannot move keeps running, and the command then fails."),
    "tools/commands/failover:_report": Relayed("It names the guests that do not execute."),
    "tools/commands/failover:_report_guests": Relayed("It names the guests that do not execute."),
    "tools/commands/failover:_warn": Relayed("It prints the reply's warnings."),
    "tools/commands/failover:_warn_about_fencing": Relayed(
        "It repeats the doctor's findings about fencing.", count=2),
    "tools/commands/failover:configure": Harmless("--prefer only orders the candidates."),
    "tools/ocf:ResourceAgent.monitor": Relayed("It prints the array's health."),
    "tools/render/cluster:cluster_text": Relayed("It prints the status's warnings."),
    "tools/render/dry_run:summary": Relayed("It prints a dry run's warnings."),
    "tools/setup/choices:fencing_and_quorum_risks": Harmless(
        "Writes wait, or a host is reset.", count=3),
    "tools/setup/create:_short_timing_risks": (
        Harmless("A member is failed sooner, or a host is reset.", count=2),
        Fault("The storage executes a command after the timeout that set-up gave its disks."),
    ),
    "tools/setup/create:plan": Relayed("It collects the plan's warnings."),
    "tools/setup/cures:add_cures": Relayed("It adds the hosts' advice to the plan.", count=2),
    "tools/setup/node_changes:plan_add": Relayed("It collects the plan's warnings."),
    "tools/setup/node_changes:plan_remove": Harmless(
        "Fewer nodes remain to vote or to take over.", count=3),
    "tools/setup/steps:configuration_warnings": Relayed(
        "It repeats the findings of the configuration.", count=2),
    "witness/backends:quorum_warnings": Harmless(
        "Without the witness's vote, the arrays wait after a node's loss.", count=4),
    "witness/backends:quota_warning": Relayed("It passes on etcd's `quota_warning`."),
    "witness/etcd:EtcdWitness.quota_warning": Harmless("A full etcd stops voting."),
    "witness/service:WitnessService._check_quota": Relayed("It logs `quota_warning`."),
}
"""The verdicts on each site of `warning_sites.py`. Their counts add up to the site's warnings."""

SETTINGS: dict[str, Verdict] = {
    "cluster_name": Harmless("Nodes with different names do not connect."),
    "timing.heartbeat_ms timing.lease_ms timing.election_min_ms "
    "timing.election_max_ms timing.io_lease_ms timing.grace_ms timing.suspect_ms "
    "timing.evict_ms timing.fence_delay_ms timing.watchdog_ms": Refused(
        "Values that break a timing rule are refused.",
        "unit/config/test_settings.py::test_unsafe_timings_are_refused"),
    "timing.apply_deadline_ms timing.prepare_deadline_ms timing.probe_deadline_ms "
    "timing.hold_deadline_ms timing.write_deadline_ms": Harmless(
        "A missed deadline refuses a change, fails a member or fences a node."),
    "timing.retry_min_ms timing.retry_max_ms timing.checkpoint_ms "
    "timing.hold_target_ms": Harmless("They set the pace of retries and syncs."),
    "timing.drift_ppm": Declared("It states how exact the hosts' clocks are."),
    "timing.device_timeout_ms": Refused(
        "A disk whose command timeout is longer does not become a member.",
        "unit/members/test_members.py::test_only_a_new_disk_is_refused_for_its_command_timeout"),
    "paths.state_dir": Prevented("A node that has lost its state votes only after --admit."),
    "paths.run_dir paths.nbd_dir": Harmless("The sockets there are closed to other users."),
    "paths.lock_dir": Prevented("A lock that this node cannot see does not count as a fence."),
    "driver.kind": Prevented("A node's boot ID shows its driver, so the writer allows for either."),
    "driver.members": Harmless("A scan only reads, and a member that is not found is not used."),
    "policy.local_fault policy.path_retry_ms policy.no_path": Harmless(
        "They choose between waiting, an error, and the loss of a member or node."),
    "policy.stop": Harmless("It chooses the nodes on which --stop and --assemble act."),
    "policy.degraded_wait_ms": Harmless(
        "An array starts degraded only from members that hold all its data."),
    "policy.auto_re_add policy.re_add_after_site_loss policy.re_add_delay_ms": Harmless(
        "An automatic re-add has the checks of --re-add."),
    "policy.feature_level_max": Harmless(
        "It postpones new features. The nodes still report their hazards."),
    "resync.speed_max_kib resync.window_min_kib resync.window_max_kib": Harmless(
        "They set the pace of syncs."),
    "resync.skip_crash_repair": Overridden(
        "An interrupted write can appear or vanish later.",
        "unit/config/test_settings.py::"
        "test_the_repair_after_a_crash_is_skipped_only_for_named_arrays",
        "resync.skip_crash_repair"),
    "resync.skip_blank": Harmless("It skips only space that every member reports as unmapped."),
    "mdstat.bind log.format log.level": Harmless("They change only reports."),
    "control.read_group": Harmless("The group can only query the daemon."),
    "metrics.listen": Harmless("The metrics hold neither data nor secrets."),
    "network.private": Overridden(
        "Ports there need no keys or TLS.",
        "unit/daemon/test_access.py::test_only_single_addresses_can_be_declared_private",
        "network.private"),
    "fence.watchdog fence.order fence.reservations fence.reserve_all_members": Prevented(
        "A method that is missing or cannot work confirms nothing."),
    "fence.stall_limit_ms": Harmless("It only draws a warning."),
    "fence.preempt_abort": Overridden(
        "The abort of Linux's SCSI target is not trusted.",
        "unit/config/test_settings.py::test_a_doubtful_abort_is_trusted_only_on_named_disks",
        "fence.preempt_abort"),
    "fence.agent.command": Refused(
        "Agents that would confirm falsely do not count.",
        "unit/fence/agent/test_real_agents.py::test_agents_that_would_confirm_falsely_are_refused"),
    "fence.agent.options fence.agent.nodes": Prevented(
        "Passwords are closed to other users, and a shared target does not count."),
    "fence.agent.deadline_ms fence.agent.action fence.agent.status_interval_ms": Harmless(
        "They change when a host is fenced or returns, but not what counts as proof."),
    "fence.agent.settle_ms": Declared(
        "A short wait states that the storage drops a dead host's commands."),
    "fence.agent.verify": Declared("false states that the agent's exit code proves the power-off."),
    "fence.agent.power_on_first": Prevented("A virtual machine is switched on first anyway."),
    "quorum.disk quorum.etcd_prefix quorum.etcd_timeout_ms": Prevented(
        "A witness votes only while the nodes see the writer's heartbeats on it."),
    "quorum.last_man_standing": Harmless(
        "It changes the witness's weight, and every quorum stays a majority of the votes."),
    "quorum.etcd quorum.etcd_ca_file quorum.etcd_cert_file quorum.etcd_user": Overridden(
        "etcd needs TLS and a login.",
        "unit/daemon/test_access.py::"
        "test_etcd_needs_tls_and_a_login_unless_its_address_is_private", "network.private"),
    "quorum.etcd_key_file quorum.etcd_password_file": Refused(
        "A readable secret is closed, or the start is refused.",
        "unit/daemon/test_access.py::test_readable_secrets_are_closed_and_named"),
    "sites.devices": Harmless("Sites only choose among safe reads, spares and owners."),
    "failover.start_program failover.stop_program failover.virsh_program": Refused(
        "A program that anyone can change is refused.",
        "unit/daemon/test_access.py::test_a_file_that_anyone_can_change_is_refused"),
    "failover.timeout_ms": Harmless("A slow service is killed, and its synced data stays."),
    "failover.evacuation_ms": Harmless("A guest that has not migrated is shut down."),
    "failover.libvirt_root": Harmless("It says where libvirt has its files."),
    "clusterips.name clusterips.addresses clusterips.line": Harmless(
        "A node is known by its UUID, so a wrong line only keeps it from connecting."),
    "clusterips.keys clusterips.revoked": Overridden(
        "Links need keys.",
        "unit/daemon/test_access.py::test_without_keys_every_address_must_be_private",
        "network.private"),
    "clusterips.spectator": Harmless(
        "A spectator never writes, and its reads fail once they could be too old."),
    "clusterips.priority clusterips.site clusterips.preferred": Harmless(
        "They only choose among the nodes that may be the writer."),
}
"""The verdict on any value of these settings, whose keys are separated by spaces."""

RISKS: dict[str, Fault | Declared] = {
    "The storage misbehaves": Fault("The storage breaks its protocol, or damages data."),
    "A fenced host can still write": Fault(
        "A host must fail, and the hypervisor, kernel or storage must then undo its fence."),
    "md drops a member, and the host then dies": Fault(
        "A disk must fail in a way that no gate holds, and the host must die within a second."),
    "A member fails, and the voters are lost before a disk shows it": Fault(
        "A member must fail, the writer must lose all others, and the voters their state."),
    "A sector goes bad while another host writes it": Fault(
        "A sector must fail while another host writes it. The daemon then compares the copies."),
    "The storage is reset, and then loses power": Fault("Both must happen within 20 s."),
    "Something is restored from a snapshot": Declared(
        "Putting an old copy in place of a disk or a node states that it is current."),
    "An override is wrong": Declared("Each one is the administrator's word."),
    "Another program writes to a member": Fault("Only root on some host can do that."),
    "Somebody reaches the cluster's port": Fault("Beyond a flood, that needs a stolen key."),
    "Hosts use a shared array without a lock manager": Declared(
        "A shared array states that its software keeps the hosts apart, as on any shared disk."),
    "A host outside the cluster runs the array": Declared(
        "No node can check such a host, so the command states that none uses the disks."),
    "You resume a guest that a migration has paused": Declared(
        "Resuming it by hand states that its other copy has ended."),
    "You shrink the volume of a guest on another host": Declared(
        "lvreduce asks whether the data of an open volume may be destroyed."),
    "You give an exclusive array a second owner": Declared(
        "--migrate states that the administrator keeps the two hosts apart."),
}
"""The verdict on each risk that the manual names, by its heading in RISKS.md."""
# fmt: on
