"""The modules and names that have moved or changed since a release. Paths omit `mdcluster.`.

A row of `NAMES` belongs to the module's present path, and has one of these forms:

    old=new                   a renamed class, function or constant
    old=other.module:new      one that moved; `new` is empty if the name is unchanged
    Class.old=new             a renamed attribute or field; `new` may be a dotted path
    Class.method(old=new)     renamed keywords of a method or function, separated by commas
    Name@shim:decorator       a class, function or `Class.method` that the decorator adapts
    +shim                     a module of this package that adapts the module or its submodules

Everything but `old` has its present name. `tests/released_api/` shows which rows are missing.
"""

MODULES = {
    "aliases": "compat.aliases",
    "config.listing": "config.flat_settings",
    "control.kinds": "control.event_kinds",
    "control.mdstat": "control.mdstat_text",
    "control.plan": "control.dry_run",
    "control.shape": "control.json_records",
    "core.adoption": "core.rules.adoption",
    "core.announcer": "core.leader.sync.suspend_coordinator",
    "core.applied": "core.leader.commit.apply_progress",
    "core.arrays": "core.rules.arrays",
    "core.asks": "core.local.proposer",
    "core.commits": "core.leader.commit.commits",
    "core.creation": "core.rules.creation",
    "core.departures": "core.local.departures",
    "core.election": "core.quorum.election",
    "core.evaluation": "core.leader.commit.evaluation",
    "core.features": "core.model.features",
    "core.feeding": "core.local.watchdog_deadline",
    "core.foresight": "core.leader.commit.dry_run",
    "core.geometry": "core.rules.geometry",
    "core.holds": "core.local.suspensions",
    "core.keeper": "core.leader.reconciler",
    "core.leader.activation": "core.leader.commit.activation",
    "core.leader.announcer": "core.leader.sync.suspend_coordinator",
    "core.leader.applied": "core.leader.commit.apply_progress",
    "core.leader.checkpoints": "core.leader.sync.checkpoints",
    "core.leader.commits": "core.leader.commit.commits",
    "core.leader.evaluation": "core.leader.commit.evaluation",
    "core.leader.foresight": "core.leader.commit.dry_run",
    "core.leader.keeper": "core.leader.reconciler",
    "core.leader.outages": "core.leader.commit.outages",
    "core.leader.preparing": "core.leader.commit.round_planner",
    "core.leader.readding": "core.leader.auto_re_add",
    "core.leader.repairing": "core.leader.sync.repair_schedule",
    "core.leader.resync": "core.leader.sync.job",
    "core.leader.sites": "core.leader.site_reconciler",
    "core.leader.sync_bitmap": "core.leader.sync.bitmap_plan",
    "core.leader.sync_order": "core.leader.sync.writer_choice",
    "core.leader.ties": "core.leader.commit.site_tie_break",
    "core.leader.tracks": "core.leader.commit.pipeline",
    "core.leader.unowned": "core.leader.sync.unowned_schedule",
    "core.leader.windows": "core.leader.sync.windows",
    "core.ledger": "core.quorum.stable_state",
    "core.legacy": "core.model.refusal_texts",
    "core.local.asks": "core.local.proposer",
    "core.local.feeding": "core.local.watchdog_deadline",
    "core.local.holds": "core.local.suspensions",
    "core.local.pins": "core.local.read_pinning",
    "core.membership": "core.liveness.failure_detector",
    "core.passes": "core.rules.sync.operations",
    "core.pins": "core.local.read_pinning",
    "core.preparing": "core.leader.commit.round_planner",
    "core.quorum.records": "core.model.witness",
    "core.ranges": "core.model.ranges",
    "core.reasons": "core.model.reasons",
    "core.replacement": "core.rules.replacement",
    "core.replica": "core.local.replica",
    "core.reservations": "core.liveness.reservations",
    "core.reshape": "core.rules.reshape",
    "core.responder": "core.local.responder",
    "core.resync": "core.leader.sync.job",
    "core.rounds": "core.leader.commit.rounds",
    "core.routes": "compat.core_term",
    "core.rules.bad_sectors": "core.rules.sync.bad_sectors",
    "core.rules.capacity": "core.rules.cluster.capacity",
    "core.rules.crash_repair": "core.rules.sync.crash_repair",
    "core.rules.passes": "core.rules.sync.operations",
    "core.rules.revocation": "core.quorum.revocation",
    "core.rules.sites": "core.rules.site_placement",
    "core.rules.unowned": "core.rules.sync.unowned",
    "core.rules.voters": "core.rules.cluster.voters",
    "core.rules.witness": "core.rules.cluster.witness_votes",
    "core.statecheck": "core.rules.statecheck",
    "core.tracks": "core.leader.commit.pipeline",
    "core.vote_parts": "core.quorum.vote_parts",
    "core.voters": "core.rules.cluster.voters",
    "core.waits": "core.model.waits",
    "core.windows": "core.leader.sync.windows",
    "core.writer": "core.leader.term",
    "daemon.bundle": "daemon.checks.bundle",
    "daemon.checkup": "daemon.checks.checkup",
    "daemon.departures": "daemon.leave_record_writer",
    "daemon.errors": "daemon.exit_codes",
    "daemon.file_reader": "daemon.mdstat.file_reader",
    "daemon.findings": "daemon.checks.config",
    "daemon.host": "daemon.checks.host",
    "daemon.overlay": "daemon.mdstat.bind_mount",
    "daemon.sandbox_files": "daemon.sandbox.files",
    "daemon.sandbox_sites": "daemon.sandbox.sites",
    "fence.bytime": "fence.passive",
    "fence.hosts": "fence.host_probe",
    "fence.metadata": "fence.agent_metadata",
    "fence.pr": "fence.pr_commands",
    "gate": "write_gate",
    "md.embedded_array": "md.embedded.array",
    "md.embedded_bitmap": "md.embedded.bitmap",
    "md.embedded_members": "md.embedded.members",
    "md.embedded_sync": "md.embedded.sync",
    "md.embedded_writes": "md.embedded.writes",
    "md.error_gate_driver": "compat.drivers",
    "md.gated": "compat.drivers",
    "md.ioctl": "md.kernel.linux.ioctl",
    "md.kernel.admission": "md.kernel.parts.admission",
    "md.kernel.attached": "md.kernel.device.attached_member",
    "md.kernel.bad_blocks": "md.kernel.parts.bad_blocks",
    "md.kernel.bitmap": "md.kernel.parts.bitmap",
    "md.kernel.bits": "md.kernel.parts.local_slot",
    "md.kernel.block_size": "md.kernel.device.block_size",
    "md.kernel.blocked": "md.kernel.parts.blocked_writes",
    "md.kernel.closes": "compat.close_watch",
    "md.kernel.linux.close_watch": "compat.close_watch",
    "md.kernel.copy": "md.kernel.parts.userspace_copy",
    "md.kernel.dm": "md.kernel.linux.dm",
    "md.kernel.failing": "md.kernel.parts.member_failures",
    "md.kernel.failure": "md.kernel.error_gates.state",
    "md.kernel.flush_all": "md.kernel.linux.flush_all",
    "md.kernel.flushes": "md.kernel.flush_monitor",
    "md.kernel.freezer": "md.kernel.parts.freezer",
    "md.kernel.gate_device": "md.kernel.error_gates.device",
    "md.kernel.gates": "md.kernel.error_gates.gates",
    "md.kernel.holds": "md.kernel.parts.suspended_ranges",
    "md.kernel.ioctl": "md.kernel.linux.ioctl",
    "md.kernel.kthreads": "md.kernel.linux.kthreads",
    "md.kernel.link": "md.kernel.device.link",
    "md.kernel.members": "md.kernel.parts.roles",
    "md.kernel.notes": "md.kernel.device.takeover_file",
    "md.kernel.openers": "md.kernel.linux.openers",
    "md.kernel.page_cache": "md.kernel.linux.page_cache",
    "md.kernel.read_errors": "md.kernel.parts.read_errors",
    "md.kernel.read_only": "md.kernel.parts.read_only",
    "md.kernel.reads": "md.kernel.parts.read_policy",
    "md.kernel.record": "md.kernel.device.takeover_state",
    "md.kernel.released": "compat.kernel_array",
    "md.kernel.selftest_bench": "md.kernel.selftest_fixtures",
    "md.kernel.sentinel": "md.kernel.poll_thread",
    "md.kernel.shape": "md.kernel.parts.shape",
    "md.kernel.state": "md.kernel.device.array_device",
    "md.kernel.sysfs": "md.kernel.linux.sysfs",
    "md.kernel.table": "md.kernel.device.member_table",
    "md.kernel.watch": "md.kernel.array_watcher",
    "md.kernel_array": "md.kernel.array",
    "md.kernel_bits": "md.kernel.parts.local_slot",
    "md.kernel_copy": "md.kernel.parts.userspace_copy",
    "md.kernel_holds": "md.kernel.parts.suspended_ranges",
    "md.kernel_members": "md.kernel.parts.roles",
    "md.kernel_notes": "md.kernel.device.takeover_file",
    "md.kernel_state": "md.kernel.device.array_device",
    "md.kernel_sync": "md.kernel.sync",
    "md.kernel_watch": "md.kernel.array_watcher",
    "md.nbd_export": "md.nbd.export",
    "md.nbd_protocol": "md.nbd.protocol",
    "md.nbd_socket": "md.nbd.socket",
    "md.selftest": "md.kernel.selftest",
    "md.selftest_bench": "md.kernel.selftest_fixtures",
    "md.sysfs": "md.kernel.linux.sysfs",
    "members.disks": "members.discovery.disks",
    "members.look": "members.discovery.device_scan",
    "members.nonceblock": "members.nonce_format",
    "members.nonces": "members.claims",
    "members.overwritten": "members.sector_backups",
    "members.places": "members.discovery.path_cache",
    "members.projection": "members.superblocks",
    "members.proof": "members.verification",
    "members.registry": "members.discovery.registry",
    "members.signatures": "members.discovery.signatures",
    "metadata.clustered": "metadata.md_cluster_bitmaps",
    "metadata.native": "metadata.plain_md",
    "metadata.slot": "metadata.bitmap_slot",
    "requests.caches": "status.write_caches",
    "requests.differences": "status.differences",
    "requests.health": "status.health",
    "requests.mdstat_rows": "status.mdstat_rows",
    "requests.plan": "status.dry_run",
    "requests.speed": "status.speed",
    "requests.survivor": "handlers.continue_without",
    "requests.views": "status.views",
    "requests.waits": "status.wait_ages",
    "runtime.asking": "runtime.attribution",
    "runtime.changes": "runtime.change_events",
    "runtime.drill": "handlers.fence_drill",
    "runtime.executor": "runtime.effects.executor",
    "runtime.fence_ack": "handlers.fence_ack",
    "runtime.forks": "handlers.fork_monitor",
    "runtime.gate_waits": "handlers.error_gate_waits",
    "runtime.handler": "compat.handler",
    "runtime.inquiry": "runtime.wait_exchange",
    "runtime.lane": "runtime.effect_queue",
    "runtime.latency": "runtime.timed_journal",
    "runtime.local": "runtime.effects.local_arrays",
    "runtime.ownership": "runtime.effects.header_poll",
    "runtime.ports": "runtime.interfaces",
    "runtime.queues": "runtime.effects.work_queues",
    "runtime.reserving": "runtime.effects.reservations",
    "runtime.shutdown": "handlers.shutdown",
    "runtime.snapshots": "runtime.effects.snapshots",
    "runtime.standing": "runtime.effects.array_records",
    "texts": "formatting",
    "tools.actions": "tools.commands.changes",
    "tools.alerts": "tools.live.alerts",
    "tools.assembly": "tools.commands.assembly",
    "tools.checks": "tools.cli.checks",
    "tools.cluster": "tools.render.cluster",
    "tools.command": "tools.cli.command",
    "tools.detail": "tools.render.detail",
    "tools.doctor": "tools.commands.doctor",
    "tools.events": "tools.live.events",
    "tools.examine": "tools.mdadm.examine",
    "tools.examine_bitmap": "tools.mdadm.examine_bitmap",
    "tools.examine_other": "tools.mdadm.examine_other",
    "tools.fence_test": "tools.commands.fence_test",
    "tools.grammar": "tools.cli.grammar",
    "tools.handover": "tools.mdadm.passthrough",
    "tools.health": "tools.render.health",
    "tools.history": "tools.render.history",
    "tools.inspect_bitmaps": "tools.inspection.bitmaps",
    "tools.inspect_commits": "tools.inspection.commits",
    "tools.inspect_compare": "tools.inspection.compare",
    "tools.inspect_payload": "tools.inspection.payload",
    "tools.inspect_quorum": "tools.inspection.voters",
    "tools.inspect_report": "tools.inspection.report",
    "tools.inspect_standing": "tools.inspection.verdicts",
    "tools.inspect_verify": "tools.inspection.verify",
    "tools.inspect_views": "tools.inspection.views",
    "tools.inspection.quorum": "tools.inspection.voters",
    "tools.inspection.standing": "tools.inspection.verdicts",
    "tools.inspection.witness": "tools.inspection.quorum_disk",
    "tools.live.messenger": "tools.live.delivery",
    "tools.mdadmconf": "tools.mdadm.mdadmconf",
    "tools.mdstat": "control.mdstat_text",
    "tools.messenger": "tools.live.delivery",
    "tools.monitor": "tools.live.monitor",
    "tools.options": "tools.cli.options",
    "tools.plan": "tools.render.dry_run",
    "tools.progress": "tools.render.progress",
    "tools.query": "tools.mdadm.query",
    "tools.quorum_disk": "tools.commands.quorum_disk",
    "tools.readiness": "tools.commands.readiness",
    "tools.reports": "tools.commands.reports",
    "tools.scheduled_check": "tools.commands.scheduled_check",
    "tools.screen": "tools.live.screen",
    "tools.setup.membership": "tools.setup.node_changes",
    "tools.stream": "tools.live.stream",
    "tools.support_bundle": "tools.commands.support_bundle",
    "tools.table": "tools.cli.table",
    "tools.usage": "tools.cli.usage",
    "tools.values": "tools.cli.values",
    "tools.watch": "tools.live.watch",
    "tools.watch_view": "tools.live.watch_view",
    "witness.port": "witness.client",
}

NAMES = {
    "blockdev": """
        GATE_PREFIX=ERROR_GATE_PREFIX attribute=read_attribute
        duplicate_advice=duplicate_device_advice is_gate=is_error_gate
    """,
    "compat.close_watch": "DEADLINE_MS=CALLBACK_DEADLINE_MS",
    "compat.core_term": """
        Keeper.note_missing(life=incarnation) Keeper.on_fenced(life=incarnation)
        Keeper.on_report(life=incarnation) Membership.cancel_fencing(life=incarnation)
        Membership.confirm_fence(life=incarnation) Membership.died_after_leaving(life=incarnation)
        Membership.evict(life=incarnation) Membership.fence_request(life=incarnation)
        Membership.has_daemon_exited(life=incarnation)
        Membership.has_deferred_fence(life=incarnation) Membership.has_reported(life=incarnation)
        Membership.is_fenced_or_preempted(life=incarnation)
        Membership.is_marked_for_fencing(life=incarnation) Membership.is_silent(life=incarnation)
        Membership.last_request_ms(life=incarnation) Membership.mark_for_fencing(life=incarnation)
        Membership.on_fence_timer(life=incarnation)
        Membership.on_heartbeat(file_digest=clusterips_digest) Membership.peer_up(life=incarnation)
        Membership.retry_fence_in(life=incarnation) Membership.unmark_for_fencing(life=incarnation)
        Writer.begin(projected=on_members) Writer.is_harmless(life=incarnation)
        Writer.note_missing(life=incarnation) Writer.on_fence_confirmed(life=incarnation)
        Writer.on_first_report(life=incarnation) Writer.on_incarnation_fenced(life=incarnation)
        Writer.on_restarted(life=incarnation) Writer.start_round(track=pipeline,ask=proposal)
        Writer.stop_unowned_sync(ask=proposal) Writer.superblock_failed(doubt=kind)
        Keeper.absent=missing_members Keeper.at_rest=may_unblock
        Keeper.everywhere=on_applied_everywhere Keeper.is_still=is_quiesced
        Keeper.join_at_once=reset_join_backoff Keeper.leftovers=orphaned_ranges
        Keeper.on_hold_ack=on_suspend_ack Keeper.passes=sync_jobs Keeper.progress=pending_checkpoint
        Keeper.rest=quiesce Keeper.stop_passes=stop_syncs Keeper.tend=reconcile
        Keeper.tend_rest=check_quiesced Keeper.unable=join_errors
        Keeper.unsettled_tracks=unsettled_pipelines Membership.answered=has_reported
        Membership.ask_again_in=retry_fence_in Membership.beat=send_heartbeats
        Membership.condemn=mark_for_fencing Membership.died_unlisted=died_after_leaving
        Membership.has_closed=has_daemon_exited Membership.heard_ms=last_request_ms
        Membership.holding_all=all_suspended Membership.hung=reboot_reason
        Membership.is_condemned=is_marked_for_fencing Membership.is_kept_out=has_fence_action
        Membership.is_shut_out=is_fenced_or_preempted Membership.listed=running_incarnations
        Membership.lives=incarnations Membership.lives_of=incarnations_of
        Membership.on_beat=on_heartbeat Membership.on_beat_ack=on_heartbeat_ack
        Membership.on_fence_waits=on_fence_pending Membership.pardon=unmark_for_fencing
        Membership.request_for=fence_request Membership.trouble=storage_error
        Membership.trouble_of=storage_error_of Membership.unsettled=possibly_dead
        Membership.vouch=confirm_fence Writer.at_rest=may_unblock Writer.in_reach=keeps_quorum
        Writer.make_way=stop_unowned_sync Writer.on_beat_ack=on_heartbeat_ack
        Writer.on_beat_timer=on_heartbeat_timer Writer.on_consult=on_dry_run
        Writer.on_everywhere=on_applied_everywhere Writer.on_hand_over_timer=on_transfer_timer
        Writer.on_life_fenced=on_incarnation_fenced Writer.on_patrol_timer=on_refresh_timer
        Writer.on_vouched=on_fence_confirmed Writer.tend=reconcile
        Writer.try_give_word=try_complete_transfer
    """,
    "compat.drivers": """
        ERROR_GATES_LEVEL=compat.feature_levels: GATES_LEVEL=compat.feature_levels:ERROR_GATES_LEVEL
        GatedDriver=ErrorGateDriver DriverEvents.member_failed(doubt=kind)
        MdDriver.set_size(shown_sectors=visible_sectors)
    """,
    "compat.handler": """
        NodeVerbHandler=PerNodeRequestHandler
        FOLLOW_UP_S=handlers.proposals:TAKE_EFFECT_TIMEOUT_S
        HEALTH_PAUSE_MAX_S=handlers.health_monitor:HEALTH_INTERVAL_MAX_S
        HEALTH_S=handlers.health_monitor:HEALTH_INTERVAL_S
        HEALTH_SHARE=handlers.health_monitor:HEALTH_CHECK_CPU_SHARE
        KEPT_MAX=handlers.proposals:CACHED_REQUESTS_MAX LOOK_S=handlers.queries:REFRESH_DELAY_S
        LOOK_SHARE=handlers.queries:REFRESH_CPU_SHARE
        PROGRESS_S=handlers.node_access:PROGRESS_INTERVAL_S
        STATUSES_AT_ONCE=handlers.queries:STATUS_BATCH_SIZE Surroundings=HandlerContext
        Handler.__init__(requests=builder,around=context,slow_disk=disk_waits)
        Handler.snapshot=metrics_snapshot HandlerContext.shown=flush_mdstat
        HandlerContext.with_mesh=add_mesh_status
    """,
    "config.clusterips": """
        KEYS_MAX=KEYS_PER_NODE_MAX find_self=find_own_line ClusterFile.digest=voters_digest
        ClusterFile.keyed=uses_keys
    """,
    "config.errors": """
        MISTAKES_MAX=ERRORS_MAX Mistake=ConfigProblem MistakesError=ConfigFileError
        Wrong=InvalidValueError ConfigFileError.__init__(mistakes=errors)
        ConfigFileError.mistakes=errors
    """,
    "config.fencing": """
        Agent=AgentSettings DEADLINE_LIMITS=AGENT_DEADLINE_RANGE_MS Fencing=FenceSettings
        INPUT_BYTES_MAX=AGENT_STDIN_BYTES_MAX RESERVED=RESERVED_OPTIONS
        SETTLE_LIMITS=SETTLE_TIME_RANGE_MS devices=parse_devices mistakes=find_conflicts
        nodes=parse_nodes options=parse_options order=parse_order find_conflicts(fencing=settings)
    """,
    "config.flat_settings": "listing=flatten_settings shared_settings=cluster_wide_settings",
    "config.identity": """
        BEGUN_FILE=PROVISIONAL_IDENTITY_FILE NODE_FILE=IDENTITY_FILE keep=finalize_identity
        load_or_create=load_or_create_identity
    """,
    "config.metrics": "Metrics=MetricsSettings listen=parse_listen",
    "config.quorum": """
        Quorum=QuorumSettings TIMEOUT_LIMITS=TIMEOUT_LIMITS_MS endpoints=parse_endpoints
        mistakes=find_conflicts user=parse_user
    """,
    "config.settings": """
        Control=ControlSettings Driver=DriverSettings Log=LogSettings Mdstat=MdstatSettings
        Policy=PolicySettings Resync=ResyncSettings
    """,
    "config.sites": """
        SITE_NAME_WORDS=SITE_NAME_DESCRIPTION Sites=SiteSettings
        SiteSettings.by_device=sites_by_device SiteSettings.of=sites_of
    """,
    "config.timing_repair": "repair=find_safe_timings find_safe_timings(chosen=user_set)",
    "control.access": """
        LOOKUP_MAX_S=LOOKUP_TIMEOUT_S READERS_MAX=READ_ONLY_CLIENTS_MAX
        READER_PAUSE_S=READ_ONLY_DELAY_S UserNames.caller=look_up_caller
    """,
    "control.arrays": """
        ArrayBrief=ArraySummary ArrayWord=ArrayStateName MemberWord=MemberStateName
        Started=StartResult SyncWord=SyncKindName Waited=WaitResult Waiting=WaitInfo
    """,
    "control.checkup": "Power=PowerStatus verdict=summarize_findings",
    "control.client": """
        CONNECT_MAX_S=CONNECT_TIMEOUT_S NOTHING_CHANGED=core.model.refusal_texts:
        PATIENCE_S=RECONNECT_TIMEOUT_S PERHAPS_BEFORE=OUTCOME_UNKNOWN_ADVICE
        Progress=ProgressCallback WAIT_PATIENCE=WAIT_VERB_TIMEOUT_FACTOR
        Client.__init__(silence_s=silence_timeout_s,patience_s=reconnect_timeout_s) Client.ask=query
        Client.take=read_messages
    """,
    "control.dry_run": "PlanData=DryRunData",
    "control.errors": "LostError=ConnectionLostError SilentError=DaemonSilentError",
    "control.event_kinds": "details=format_fields",
    "control.history": "PAGE_MAX=EVENTS_PER_PAGE_MAX",
    "control.json_records": "build=from_json plain=to_json",
    "control.mdstat_text": "MdstatText=MdstatRenderer",
    "control.protocol": """
        IN_FLIGHT_MAX=OPEN_REQUESTS_MAX State=ReplyState decode_answer=decode_daemon_line
        id_of_line=request_id_of_line request_id=parsed_request_id
    """,
    "control.provision": "Completed=CommandResult Disk=DiskInfo File=ConfigFile Survey=HostSurvey",
    "control.server": """
        Handler=RequestHandler ReplySink.__init__(number=request_id) ReplySink.remind=send_keepalive
    """,
    "control.status": "Quorum=QuorumInfo",
    "control.verbs": """
        ActionWord=SyncActionName ContinueArgs=ContinueWithoutArgs Managed=ManageResult
        StillArgs=ArrayModeArgs request_of=build_request
    """,
    "core.effects": """
        Activate=ResumeWrites Answer=ClientReply Hasten=FailEarly HoldAll=SuspendAllWrites
        HoldRange=SetSuspendedRange OpenGate=OpenWriteGate PersistPromise=PersistHardState
        SampleStates=SampleMemberStates ShutGate=CloseWriteGate Stopped=ShutdownComplete
        Unblock=UnblockMembers FailEarly.free=applied_everywhere Fence.closed=daemon_exited
        Fence.heard_ms=last_request_ms Fence.life=incarnation Fence.succeeded_ms=successor_seen_ms
        PersistEntry.projected=on_members PersistHardState.promise=hard_state
        PrepareDevices.named=paths_are_local ReadLeaveRecords.life=incarnation
        ShutdownComplete.left=leave_records WriteSuperblocks.projected=on_members
        ZeroSlot.life=incarnation
    """,
    "core.env": "Env.after=set_timer_in +core_term",
    **dict.fromkeys(("core.leader", "core.liveness", "core.local", "core.quorum"), "+core_term"),
    "core.events": """
        ArrayAdopted=AdoptedElsewhere ArrayKept=ArrayInUse Asked=ChangeRequested
        FenceWaits=FencePending Held=RangeSuspended Line=NodeSpec LinesChanged=ClusteripsChanged
        Sampled=MemberStatesSampled ShutdownAsked=ShutdownRequested Wondered=DryRunRequested
        Applied.stamp=version ClusteripsChanged.lines=node_specs
        FencePending.heard_ms=last_request_ms FencePending.life=incarnation
        FenceStarted.life=incarnation Fenced.heard_ms=last_request_ms Fenced.life=incarnation
        MemberFailed.doubt=kind PeerUp.life=incarnation PeerUp.start=start_number
        SlotZeroed.life=incarnation SuperblocksWritten.stamp=version
    """,
    "core.joint_timing": """
        in_force=effective_timing joint=joint_timing_of values_of=committed_values
        with_values=with_committed_values JointTiming.expiry_ms=all_leases_expired_ms
        JointTiming.sides=old_and_new
    """,
    "core.leader.auto_re_add": """
        BAD_SECTOR_DELAY_MS=BAD_SECTOR_RE_ADD_DELAY_MS DELAY_MAX_MS=RE_ADD_DELAY_MAX_MS
        SPARE_WAIT_MS=USE_SPARE_AFTER_MS
    """,
    "core.leader.commit.activation": "activation_wait(membership=detector)",
    "core.leader.commit.apply_progress": """
        AT_IT_MAX_MS=DEADLINE_EXTENSION_MAX_MS AppliedBy=ApplyProgress
        ApplyProgress.__init__(membership=detector)
        ApplyProgress.is_late(track=pipeline,life=incarnation)
        ApplyProgress.lagging_nodes(track=pipeline)
        ApplyProgress.has_unapplied_stop(track=pipeline,life=incarnation)
        ApplyProgress.must_be_evicted(track=pipeline,life=incarnation)
        ApplyProgress.on_apply_ack(track=pipeline)
        ApplyProgress.on_restarted(life=incarnation,tracks=pipelines)
        ApplyProgress.progress_of_others(track=pipeline) ApplyProgress.waits(track=pipeline)
        ApplyProgress.why_late(track=pipeline) ApplyProgress.missed_stop=has_unapplied_stop
        ApplyProgress.missing=lagging_nodes ApplyProgress.must_go=must_be_evicted
        ApplyProgress.others=progress_of_others ApplyProgress.restarted=on_restarted
        ApplyProgress.told=on_apply_ack
    """,
    "core.leader.commit.commits": """
        ARRAYS_PER_MESSAGE_MAX=core.model.ids: CommitVersion=core.model.ids:
        FormerWriters=core.leader.former_writers: RECENT_PROPOSALS_MAX=core.model.ids:
        Tombstone=core.model.cluster: UNAPPLIED_COMMITS_MAX=core.leader.commit.pipeline:
        UnappliedCommit=core.leader.commit.pipeline: UnblockWrites=core.messages:
        UpgradeReconciler=core.leader.upgrade_reconciler: cures_of=core.model.cures:
        expire_old_copies=core.rules.old_copies: has_unrecorded_failure=core.leader.write_paths:
        must_await_member_path=core.leader.write_paths: tag_of=core.model.features:
        tombstone_version=core.quorum.stable_state:
        ANSWER_MS=REPLY_ALLOWANCE_MS HERITAGE_MAX=KEPT_PROPOSAL_IDS_MAX
        PROJECT_AGAIN_MAX_MS=SUPERBLOCK_RETRY_MAX_MS PROJECT_TIMER=SUPERBLOCK_TIMER
        REFUSED_MAX=REFUSALS_KEPT_MAX key_of=entry_key_of Commits.__init__(writer=hooks)
        Commits.advance(track=pipeline) Commits.answer(ask=proposal)
        Commits.capacity_refusal(track=pipeline) Commits.has_own_start_or_stop(track=pipeline)
        Commits.has_pending(track=pipeline) Commits.is_pending(track=pipeline)
        Commits.note_leave_record(track=pipeline) Commits.on_restarted(life=incarnation)
        Commits.previous_voters(track=pipeline) Commits.propose(ask=proposal)
        Commits.round_done(track=pipeline,runners=running_nodes)
        Commits.round_failed(track=pipeline) Commits.unblock_before_fence(track=pipeline)
        Commits.any_under_way=has_pending Commits.awaits_readonly=has_unapplied_readonly
        Commits.deciders=previous_voters Commits.evaluation=evaluator
        Commits.excuse=note_leave_record Commits.gate_opened=on_gate_opened
        Commits.missed_stop=has_unapplied_stop Commits.next=advance Commits.no_room=capacity_refusal
        Commits.on_project_timer=on_superblock_timer Commits.on_still=on_sync_quiesced
        Commits.on_superblocks=on_superblocks_written Commits.own=propose_internal
        Commits.patrol=refresh_superblocks Commits.reproject_all=rewrite_all_superblocks
        Commits.tracks=pipelines Commits.unblock_early=unblock_before_fence
        Commits.under_way=is_pending
    """,
    "core.leader.commit.dry_run": """
        Advise=DryRunCallback Foresight=DryRunner DryRunner.__init__(waiting=get_waits)
        DryRunner.on_consult=on_dry_run
    """,
    "core.leader.commit.evaluation": """
        Evaluation=ProposalEvaluator state_of=committed_state
        ProposalEvaluator.__init__(ledger=stable_state,tracks=pipelines)
        ProposalEvaluator.__init__(missing=lagging_nodes)
        ProposalEvaluator.__init__(in_reach=has_reachable_quorum,membership=detector)
        ProposalEvaluator.why_await_apply(track=pipeline)
        ProposalEvaluator.evaluate(track=pipeline,ask=proposal,runners=prepared,first=preceding)
        ProposalEvaluator.refusal(track=pipeline,ask=proposal)
        ProposalEvaluator.retry_reason(track=pipeline) committed_state(track=pipeline)
        ProposalEvaluator.others=other_arrays ProposalEvaluator.term_needed=term_to_exceed
        ProposalEvaluator.too_early=why_await_apply ProposalEvaluator.unsettled=retry_reason
        +evaluation
    """,
    "core.leader.commit.outages": """
        SuperblockOutages.due=members_to_fail SuperblockOutages.is_timing=within_path_retry_time
    """,
    "core.leader.commit.pipeline": """
        Ask=Proposal Commit=UnappliedCommit OPEN_MAX=UNAPPLIED_COMMITS_MAX Track=Pipeline
        Pipeline.must_apply_on(life=incarnation) Pipeline.unsent_failures(life=incarnation)
        Pipeline.again_ms=superblock_retry_ms Pipeline.ask=proposal
        Pipeline.at_it_ms=progress_reported_ms Pipeline.awaits=must_apply_on
        Pipeline.before=previous_state Pipeline.departed=leave_records
        Pipeline.failed_at=failure_versions Pipeline.held_by=stored_by
        Pipeline.is_told=is_sent_to_all Pipeline.leaving=awaiting_tombstone Pipeline.open=unapplied
        Pipeline.problems=apply_errors Pipeline.refused=stall_reason
        Pipeline.released=unblocked_version Pipeline.reproject=rewrite_superblocks
        Pipeline.sent=sent_versions Pipeline.unaware_of=unsent_failures
        Pipeline.under_way=applying_versions Pipeline.wait_ms=resend_ms
        Pipeline.writing=writing_superblocks Proposal.old_copies=outdated_members
        Proposal.proposal=proposal_id Stage.PROJECTING=WRITING_SUPERBLOCKS
        UnappliedCommit.applied_ms=first_applied_ms UnappliedCommit.ask=proposal
        UnappliedCommit.is_mark=is_version_bump UnappliedCommit.must=must_apply
        UnappliedCommit.removed=removed_members +pipeline
    """,
    "core.leader.commit.round_planner": """
        AskNodes=RoundStarter Missing=MissingDevices Opened=StartPlan Preparing=RoundPlanner
        RoundPlanner.start(track=pipeline,ask=proposal) StartPlan.runners=nodes
        RoundPlanner.commits=_commits RoundPlanner.need=required_round
        RoundPlanner.try_open=dry_run_start
    """,
    "core.leader.commit.rounds": """
        Done=OnRoundDone Kind=RoundKind ROUNDS_MAX=ENDED_ROUNDS_KEPT_MAX Reply=RoundReply
        Rounds.check_unused(lives=incarnations) Rounds.claim_devices(lives=incarnations)
        Rounds.make_readonly(lives=incarnations) Rounds.on_fenced(life=incarnation)
        Rounds.open_members(lives=incarnations) Rounds.probe(lives=incarnations)
        Rounds.check_reshape(lives=incarnations) Rounds.drop_from_probe_rounds(life=incarnation)
        Rounds.check_split(lives=incarnations) Rounds.stop_array(lives=incarnations)
        Round.done=on_done Round.named_on=requesting_node Round.op=round_id
        Round.projected=on_members Round.wait_ms=resend_ms Round.waits_for=participants
        RoundKind.UNUSED=CHECK_UNUSED Rounds.awaited=awaited_node_names
        Rounds.awaits_readonly=has_unapplied_readonly Rounds.claim=claim_devices
        Rounds.give_way=interrupt_for_failure Rounds.missed_stop=has_unapplied_stop
        Rounds.on_nonces=on_nonces_written Rounds.open=open_members
        Rounds.projected_at=version_on_members Rounds.reshape=check_reshape
        Rounds.shut=make_readonly Rounds.skip_in_probes=drop_from_probe_rounds
        Rounds.split=check_split Rounds.stop=stop_array
    """,
    "core.leader.commit.site_tie_break": """
        Stranded=LostMirrorsByNode Ties=SiteTieBreaker
        SiteTieBreaker.find_nodes_needing_member(lives=incarnations)
        SiteTieBreaker.node_at_writer_site(lives=incarnations)
        SiteTieBreaker.find_stranded=find_nodes_needing_member
        SiteTieBreaker.note_no_tie=clear_outage SiteTieBreaker.note_tie=note_outage
        SiteTieBreaker.referee=node_at_writer_site
    """,
    "core.leader.deferred_fences": """
        TIMING_MS=OUTAGE_POLL_MS DeferredFences.confirm_fenced(life=incarnation)
        DeferredFences.is_unable_to_write(life=incarnation) DeferredFences.confirm=confirm_fenced
        DeferredFences.is_harmless=is_unable_to_write DeferredFences.on_waits=on_fence_pending
        DeferredFences.tend=reconcile
    """,
    "core.leader.joins": """
        MissingMembers.__init__(since_ms=startable_since_ms) MissingMembers.by_life=by_incarnation
        MissingMembers.since_ms=startable_since_ms
    """,
    "core.leader.leave_records": "LeaveRecords.tend=reconcile",
    "core.leader.reconciler": """
        Absence=core.leader.joins:MissingMembers DEGRADED_WAIT_MS=core.config:
        ENDING=core.leader.sync.runner:PAUSE_FOR_CANCEL
        FAILING=core.leader.sync.runner:PAUSE_FOR_FAILURE HAND_OVER_WAIT_MS=WRITER_TRANSFER_WAIT_MS
        JOINING=core.leader.joins:JOIN_PAUSE_REASON Keeper=compat.core_term:
        RESTING=core.leader.sync.runner:PAUSE_FOR_QUIESCE
    """,
    "core.leader.site_reconciler": """
        LOOK_MS=CHECK_INTERVAL_MS SETTLE_MS=WRITER_TRANSFER_DELAY_MS SiteKeeper=SiteReconciler
        SiteReconciler.tend=reconcile
    """,
    "core.leader.sync.bitmap_plan": """
        BitmapUse=BitmapPlan BitmapPlan.hands_on_bits=merges_all_slots
        BitmapPlan.marks_all=marks_rest_dirty BitmapPlan.notes_writes=recopies_local_writes
        BitmapPlan.skips_clean=skips_clean_chunks
    """,
    "core.leader.sync.checkpoints": """
        CHECKPOINT_PATIENCE=PENDING_CHECKPOINT_INTERVALS CheckpointSchedule.committed=note_committed
        CheckpointSchedule.proposed=note_proposed
    """,
    "core.leader.sync.job": """
        CHECKPOINT_PATIENCE=core.leader.sync.checkpoints:PENDING_CHECKPOINT_INTERVALS
        IDLE_CHECKPOINT_INTERVALS=core.leader.sync.checkpoints: Pass=SyncJob
        Phase=core.leader.sync.phases:SyncPhase TRIES_MAX=STUCK_AFTER_FAILURES
        SyncJob.__init__(moves_alone=serial_suspend) SyncJob.on_joined(life=incarnation)
        SyncJob.on_node_left(life=incarnation) SyncJob.on_restarted(life=incarnation)
        SyncJob.announcer=coordinator SyncJob.cease=abort_window SyncJob.idle=is_fully_paused
        SyncJob.limit=set_limits SyncJob.on_gone=on_node_left SyncJob.on_hold_ack=on_suspend_ack
        SyncJob.others=other_nodes SyncJob.still=is_quiesced SyncJob.suspend=pause
        LimitSync=core.effects: StartSync=core.effects: StopSync=core.effects:
        RepairPolicy=core.model.array: Range=core.model.ranges: Ranges=core.model.ranges:
        intersection=core.model.ranges:
    """,
    "core.leader.sync.phases": """
        SyncPhase.BITS=PREPARING_BITMAP SyncPhase.CLOSING=SUSPENDING_ALL SyncPhase.OVER=DONE
        SyncPhase.RELEASING=RESUMING_WRITES SyncPhase.ZEROING=ZEROING_SLOTS
    """,
    "core.leader.sync.suspend_coordinator": """
        Announcer=SuspendCoordinator SuspendCoordinator.__init__(moves_alone=must_take_turns)
        SuspendCoordinator.__init__(serial=sync_serial,others=other_nodes)
        SuspendCoordinator.add_node(life=incarnation)
        SuspendCoordinator.on_restarted(life=incarnation)
        SuspendCoordinator.remove_node(life=incarnation) SuspendCoordinator.announce=suspend_range
        SuspendCoordinator.announce_whole=suspend_whole_array SuspendCoordinator.ask_again=resend
        SuspendCoordinator.awaited=unconfirmed_names SuspendCoordinator.confirmed=all_confirmed
        SuspendCoordinator.gone=remove_node SuspendCoordinator.joined=add_node
        SuspendCoordinator.key=timer_key SuspendCoordinator.missing=describe_unconfirmed
        SuspendCoordinator.others=other_nodes SuspendCoordinator.overdue=confirmation_overdue
        SuspendCoordinator.release=resume_others SuspendCoordinator.release_own=resume_locally
        SuspendCoordinator.release_whole=resume_everywhere SuspendCoordinator.restarted=on_restarted
        SuspendCoordinator.settled=all_answered SuspendCoordinator.since_ms=requested_ms
        SuspendCoordinator.take_over=continue_from
    """,
    "core.leader.sync.unowned_schedule": """
        START_DELAY_MS=compat.core_config: UnownedSyncs=InactiveArraySyncs
        InactiveArraySyncs.give_way=stop_for_command
    """,
    "core.leader.sync.windows": """
        BUSY_PAUSE_FACTOR=BUSY_ARRAY_PAUSE_FACTOR IDLE_GROWTH=IDLE_WINDOW_GROWTH_FACTOR
        IDLE_TARGETS=IDLE_SUSPEND_TIME_FACTOR LIMITED_WINDOW_MS=THROTTLED_WINDOW_MS Pace=WindowPacer
        SPARSE_SECTORS=SPARSE_WINDOW_MAX_SECTORS TRIALS_KEPT=OVERHEAD_SAMPLES_MAX
        TRIALS_MIN=OVERHEAD_SAMPLES_MIN TRIAL_EVERY=WINDOWS_PER_SIZE_TRIAL adapted=next_window_size
        pace_ms=min_duration_ms next_window_size(held_ms=suspended_ms)
        WindowPacer.ahead=suspends_ahead WindowPacer.announced=on_suspend_requested
        WindowPacer.begins=on_copy_started WindowPacer.copied=on_copied WindowPacer.idle=array_idle
        WindowPacer.unhindered=uses_large_windows
    """,
    "core.leader.sync.writer_choice": """
        TURN_MS=SYNC_TIME_SLICE_MS better_writers=writers_for_urgent_sync
        writers_for_urgent_sync(turn_over=time_slice_over)
    """,
    "core.leader.term": "PATROL_MS=SUPERBLOCK_REFRESH_MS Writer=compat.core_term:",
    "core.liveness.failure_detector": """
        ASKS_MAX=core.liveness.io_lease:LEASE_REQUESTS_MAX
        CLOSED_MS=core.liveness.connections:CLEAN_CLOSE_WINDOW_MS FENCED_MAX=FENCED_INCARNATIONS_MAX
        Membership=compat.core_term: Peer=PeerState WRITABLE=WRITABLE_AGAIN_TEXT
        PeerState.absent_ms=silence_before_term_ms PeerState.ask=lease_request
        PeerState.digest=commits_digest PeerState.file_digest=clusterips_digest
        PeerState.query_wait_ms=next_report_request_ms PeerState.silent_ms=silent_since_ms
        PeerState.since_ms=tracked_since_ms PeerState.trouble=storage_error
    """,
    "core.liveness.reservations": """
        Targets=PreemptionTargets is_outsiders_failure=compat.core_term:
        to_preempt=preemption_targets to_refresh=members_to_reregister to_reserve=members_to_reserve
        preemption_targets(life=incarnation) PreemptionTargets.sources=resync_sources
        PreemptionTargets.stages=preemption_stages PreemptionTargets.without=without_arrays_of
    """,
    "core.local.activity": "Activity=WriteActivity",
    "core.local.block_sizes": "BlockSizes.__init__(ledger=stable_state,asks=proposer)",
    "core.local.departures": """
        DEVICE=core.model.cures: stop_arguments=core.model.cures:
        FAILED_TIMER=FAILURE_RETRY_TIMER LEFT_TIMER=DEPARTURE_RETRY_TIMER
        REFUSAL_SHOWN_MS=IO_ERROR_SHOWN_FOR_MS SHUTDOWN_MS=SHUTDOWN_TIMEOUT_MS STOPS=DAEMON_STOPPING
        Departures.__init__(holds=suspensions,asks=proposer,still=quiesce)
        Departures.__init__(stay=join_epoch_in)
        Departures.__init__(outlives=arrays_outlive_daemon,behind=may_lack_commits)
        Departures.propose_departure(stay=join_epoch) Departures.propose_failure(doubt=kind)
        Departures.array_adopted=on_adopted_elsewhere Departures.array_kept=array_in_use
        Departures.assemble_asked=on_assemble_requested Departures.before_apply=honour_leave_record
        Departures.behind=may_lack_commits Departures.kept=kept_running
        Departures.may_record=may_save_leave_records Departures.member_lost=leave_if_last_copy_lost
        Departures.not_running=report_crashed_array Departures.prepares=note_join_prepared
        Departures.propose_left=propose_departure Departures.recorded=leave_records
        Departures.try_stop=continue_shutdown Departures.voter_again=on_vote_restored
        Rejoin.IF_NOBODY_RUNS=IF_STOPPED_EVERYWHERE
    """,
    "core.local.proposer": """
        ASKS_MAX=PROPOSALS_MAX Asks=Proposer BACKLOG_MS=DELAY_PER_QUEUED_PROPOSAL_MS
        Pending=PendingProposal Proposer.__init__(start=start_number)
        PendingProposal.outcome=on_outcome PendingProposal.since_ms=submitted_ms
        PendingProposal.told=last_status PendingProposal.wait_ms=retry_delay_ms
        Proposer.ask=propose_for_client Proposer.cancel_activations=cancel_exclusive_starts
        Proposer.new_writer=on_new_writer Proposer.on_advice=on_dry_run_reply
        Proposer.own=propose_internal
    """,
    "core.local.read_lease": """
        QUERIES_MAX=QUERIES_PER_HEARTBEAT_MAX Source=ReadSource sources_of=read_sources_of
        ReadLeases.on_advice=on_dry_run_reply ReadLeases.on_grant=on_io_lease_granted
    """,
    "core.local.read_pinning": """
        Pins=ReadPinning ReadPinning.update(alone=without_writer) ReadPinning.tend=update
    """,
    "core.local.replica": """
        SAMPLE_GAP_MS=MEMBER_SAMPLE_INTERVAL_MS
        Replica.__init__(ledger=stable_state,released_hook=unblocked_hook,stays_out=has_left_array)
        Replica.note_tombstones(gone=tombstones) digest(released=unblocked)
        Replica.answer=send_apply_ack Replica.busy=has_pending_work
        Replica.catching_up=arrays_catching_up Replica.follows=accepts_commits
        Replica.give_up=fail_blocked_writes Replica.is_gone=is_released
        Replica.kept=on_stop_cancelled Replica.leaving=on_stopping Replica.left=on_stopped
        Replica.may_release=may_unblock Replica.newest=newest_state
        Replica.on_release=on_unblock_writes Replica.possibly_in_use=failed_but_maybe_in_use
        Replica.problems=apply_errors Replica.released=unblocked_versions Replica.retry=retry_apply
        Replica.take_changed=take_changed_keys Replica.take_gone=note_tombstones
        Replica.unknown=unknown_arrays Replica.unreleased=blocked_arrays
    """,
    "core.local.responder": """
        Responder=RoundResponder
        RoundResponder.__init__(feeding=watchdog_deadline,in_use=is_member_in_use)
        RoundResponder.forget_before=forget_rounds_before RoundResponder.pauses=split_pauses
    """,
    "core.local.split_pause": "SplitPauses.note=observe_effect",
    "core.local.suspensions": """
        Holds=Suspensions WHOLE_SECTORS=ALL_SECTORS announcement=pack_request_serial
        pass_of=sync_serial_of
        Suspensions.__init__(moves_alone=one_node_at_a_time,numbered_turns=has_unique_serials)
        Suspensions.left=on_array_stopped Suspensions.moving=is_moving_range
        Suspensions.note=note_own_sync_progress Suspensions.on_held=on_range_suspended
        Suspensions.on_hold=on_suspend_range Suspensions.on_state=lift_if_sync_ended
        Suspensions.suspended=suspended_ranges
    """,
    "core.local.watchdog_deadline": """
        Feeding=WatchdogDeadline PREPARED_MAX=PREPARED_STARTS_MAX
        WatchdogDeadline.__init__(ledger=stable_state) WatchdogDeadline.abandoned=on_round_abandoned
        WatchdogDeadline.prepares=note_start_prepared WatchdogDeadline.tend=update
    """,
    "core.messages": """
        Advice=DryRunReply Beat=Heartbeat BeatAck=HeartbeatAck Consult=DryRun Hold=SuspendRange
        HoldAck=SuspendRangeAck HoldReport=SuspendedRangeReport Others=PeerProgress
        Profile=NodeProfile Query=ReportRequest Release=UnblockWrites Report=NodeReport
        Vouch=ConfirmFence ApplyAck.stamp=version ApplyAck.under_way=in_progress
        ApplyEntry.others=peer_progress ApplyEntry.projected=on_members
        ConfirmFence.life=incarnation Heartbeat.granted_ask=granted_request
        HeartbeatAck.ask=lease_request HeartbeatAck.file_digest=clusterips_digest
        HeartbeatAck.trouble=storage_error NodeReport.holds=suspended_ranges
        NodeReport.registers=uses_reservations NodeReport.serial_holds=serial_suspend
        PeerProgress.AT_IT=APPLYING PreVote.lines_digest=clusterips_digest
        Prepare.named=paths_are_local ReplicateAck.stamp=version
        RequestVote.lines_digest=clusterips_digest RequestVote.transfer=transfer_term
        UnblockWrites.stamp=version Vote.projected=on_members Vote.total=total_entries
        Vote.vector=entries
    """,
    "core.model": """
        ARRAYS_MAX=core.model.ids: AddMember=core.model.changes: AddVoter=core.model.changes:
        AdoptArray=core.model.changes: ArrayChange=core.model.changes: ArrayId=core.model.ids:
        ArrayState=core.model.array: BeginSync=core.model.changes: BindVoter=core.model.changes:
        BitmapMode=core.model.array: CLUSTER_KEY=core.model.ids: CancelRepair=core.model.changes:
        Change=core.model.changes: CheckResult=core.model.array: Checkpoint=core.model.changes:
        Claim=core.model.changes:DeviceClaim CloseRanks=core.model.changes:CompactRoles
        ClusterChange=core.model.changes: ClusterState=core.model.cluster:
        CreateArray=core.model.changes: DeferFence=core.model.changes: DeviceId=core.model.ids:
        Doubt=core.model.changes:FailureKind EndLife=core.model.changes:EndIncarnation
        EndSync=core.model.changes: Entry=core.model.cluster: EraseDevice=core.model.changes:
        FailMember=core.model.changes: ForgetArray=core.model.changes:
        ForgetSnapshot=core.model.changes: GONE_MAX=core.model.ids:TOMBSTONES_MAX
        Gone=core.model.cluster:Tombstone HandOver=core.model.changes:TransferWriter
        JoinRunner=core.model.changes:AddRunningNode LOOKING=core.model.array:SCRUB_KINDS
        LeaveRecord=core.model.array: LeaveRunner=core.model.changes:RemoveRunningNode
        Life=core.model.ids:Incarnation MEMBERS_MAX=core.model.ids:
        MarkMembers=core.model.changes:BumpEventCount Member=core.model.array:
        MemberState=core.model.array: NODES_MAX=core.model.ids: NewMember=core.model.changes:
        NodeId=core.model.ids: NoteBadSectors=core.model.changes:
        Outlook=core.model.changes:PlannedChange Plan=core.model.changes:DryRunPlan
        Promise=core.model.cluster:HardState RECENT_MAX=core.model.ids:RECENT_PROPOSALS_MAX
        RaiseBlockSize=core.model.changes: ReAddMember=core.model.changes:
        Reconfigure=core.model.changes: ReleaseArray=core.model.changes:
        RemoveMember=core.model.changes: RemoveVoter=core.model.changes:
        ReplaceMember=core.model.changes: Reshape=core.model.changes:
        RestoreSuperblocks=core.model.changes:
        SMALL_ARRAYS_MAX=core.model.ids:ARRAYS_PER_MESSAGE_MAX SetBitmap=core.model.changes:
        SetExclusive=core.model.changes: SetPaused=core.model.changes:
        SetRaidDisks=core.model.changes: SetReadonly=core.model.changes:
        SetSites=core.model.changes: SetSize=core.model.changes:
        SetSnapshotReader=core.model.changes: SetWitness=core.model.changes:
        SettleBitmap=core.model.changes:TrustBitmap SettleFence=core.model.changes:CompleteFence
        SettleSize=core.model.changes:CompleteResize SettleSplit=core.model.changes:CompleteSplit
        Slot=core.model.array:BitmapSlot Snapshot=core.model.array: SplitMember=core.model.changes:
        Stamp=core.model.ids:CommitVersion StartArray=core.model.changes:
        StopArray=core.model.changes: StopLooking=core.model.changes:CancelScrub
        SyncKind=core.model.array: SyncLimits=core.model.array: SyncPass=core.model.array:ActiveSync
        TimingValues=core.model.ids: U32=core.model.ids: Voter=core.model.cluster:
        VoterChange=core.model.changes: Witness=core.model.cluster: Words=core.model.ids:Text
        ZERO=core.model.ids:ZERO_VERSION
    """,
    "core.model.array": """
        ArrayState.slot_of(life=incarnation) ArrayState.exposed_sectors=block_device_sectors
        ArrayState.former=removed_member ArrayState.former_sectors=old_size_sectors
        ArrayState.is_split=is_snapshot_member ArrayState.kept_slots=reserved_slots
        ArrayState.last_serial=last_sync_serial ArrayState.next_number=next_dev_number
        ArrayState.paused_s=paused_since_s ArrayState.shown_sectors=visible_sectors
        ArrayState.stays=last_join_epoch ArrayState.still=sync_blocked
        ArrayState.suspect=suspect_ranges ArrayState.unfenced=deferred_fences
        BitmapSlot.life=incarnation BitmapSlot.stay=join_epoch LeaveRecord.is_about=applies_to
        LeaveRecord.life=incarnation LeaveRecord.stay=join_epoch Member.by_bitmap=bitmap_covered
        Member.left_at=version_at_failure Member.returned_after=version_at_re_add
        MemberState.words=label
    """,
    "core.model.changes": """
        AddRunningNode.life=incarnation CompleteFence.life=incarnation DeferFence.life=incarnation
        DryRunPlan.outlooks=changes EndIncarnation.life=incarnation EndIncarnation.stay=join_epoch
        EndIncarnation.unaware_of=unsent_failures FailureKind.MISSED=MISSED_WRITES
        ForgetArray.stamp=version PlannedChange.asked=participants PlannedChange.must=must_apply
        PlannedChange.need=round_kind RemoveRunningNode.life=incarnation
        RemoveRunningNode.stay=join_epoch
    """,
    "core.model.cluster": """
        ClusterState.gone=tombstones ClusterState.named=voter_named Entry.recent=recent_proposals
        Entry.stamp=version Tombstone.stamp=version
    """,
    "core.model.features": "FIRST_LEVEL=FIRST_FEATURE_LEVEL LEVEL=MAX_FEATURE_LEVEL",
    "core.model.ids": "CommitVersion.of_events=from_event_count",
    "core.model.ranges": "coarsened=merged_to_count total=total_sectors",
    "core.model.refusal_texts": """
        IF_MEANT=FORCE_HINT IF_OVERWRITTEN=OVERWRITE_HINT received=parse_refusal
    """,
    "core.model.waits": """
        Cause=WaitCause Wait.by=blocked_by Wait.ends=ends_when Wait.since_ms=age_ms
        WaitCause.FILES=CLUSTERIPS WaitCause.HOLDS=SUSPENDING WaitCause.PACE=SPEED_LIMIT
        WaitCause.PASS=SYNC WaitCause.RUNNER=NOT_RUNNING WaitCause.UNRELEASED=WRITES_BLOCKED
    """,
    "core.model.witness": "Snapshot=WitnessSnapshot WitnessSnapshot.projected=on_members",
    "core.node": """
        GATED=GATED_EFFECTS GATED_ENDS=GATED_EFFECT_RESULTS OF_THE_WRITER=WRITER_MESSAGES
        Node.asks=proposer Node.feeding=watchdog_deadline Node.gated=gated_in_flight
        Node.holds=suspensions Node.ledger=stable_state Node.on_advice=on_dry_run_reply
        Node.on_asked=on_change_requested Node.on_beat=on_heartbeat
        Node.on_failed_timer=on_failure_retry_timer Node.on_fence_acked=on_manual_fence_ack
        Node.on_held=on_range_suspended Node.on_hold=on_suspend_range
        Node.on_left_timer=on_departure_retry_timer Node.on_lines=on_clusterips_changed
        Node.on_query=on_report_request Node.pins=read_pinning
    """,
    "core.quorum.election": """
        Lost=OnStepDown ROUNDS_MAX=HEARTBEAT_ROUNDS_MAX SHOW_VOTERS_AFTER=SEND_VOTERS_AFTER_ATTEMPTS
        Won=OnElected Election.__init__(ledger=stable_state,lines_digest=clusterips_digest)
        Election.__init__(won=on_elected,lost=on_step_down) Election.become_ready=mark_writer_ready
        Election.begin_hand_over=begin_transfer Election.broken=ineligible_reason
        Election.counts_votes=is_counting_votes Election.former=last_writer
        Election.give_word=complete_transfer Election.handing_over=transfer_target
        Election.heard_ms=writer_heard_ms Election.hears_writer=follow_writer
        Election.lines_digest=clusterips_digest Election.new_round=new_heartbeat_round
        Election.on_round_ack=on_heartbeat_acked Election.round=heartbeat_round
        Election.sees_term=observe_term Election.stand_down=step_down
        Election.sticky=must_refuse_candidates Election.withheld=is_withholding_vote
        Election.withhold_until_ms=withhold_vote_until_ms
    """,
    "core.quorum.explain": "Shortfall.ends=remedy Shortfall.hosts=missing_hosts",
    "core.quorum.reconfigure": """
        WitnessSetup.in_reach=keeps_quorum WitnessSetup.is_verified=all_see_writer_on_witness
    """,
    "core.quorum.revocation": """
        electable=revoked_voters_if_quorum next_unbinding=next_vote_revocation
    """,
    "core.quorum.stable_state": """
        is_quorum=core.rules.cluster._votes: majority=core.rules.cluster._votes:
        votes_of=core.rules.cluster._votes:
        Ledger=StableState genesis=initial_cluster gone_at=tombstone_version
        last_serial=last_sync_serial_of_released without_gone=without_released
        StableState.__init__(promise=hard_state,projected=versions_on_members,lines=node_specs)
        StableState.note_version_on_members(stamp=version)
        StableState.on_clusterips_changed(lines=node_specs) initial_cluster(lines=node_specs)
        StableState.enter=enter_term StableState.formed=is_bootstrapped
        StableState.lines_changed=on_clusterips_changed
        StableState.note_projected=note_version_on_members StableState.on_cluster=on_cluster_stored
        StableState.projected=versions_on_members StableState.projected_at=version_on_members
        StableState.promise=hard_state StableState.runners=running_incarnations
        StableState.stamp=version StableState.unfenced=with_deferred_fence
    """,
    "core.quorum.vote_parts": "PART_ENTRIES=ENTRIES_PER_PART",
    "core.quorum.waiver": "Waiver=DeadPeerWaiver DeadPeerWaiver.tend=answer_for_peer",
    "core.quorum.witness": """
        IDLE_HEARTBEATS=HEARTBEATS_PER_IDLE_ACCESS Intent=AccessContext Link=WitnessLink
        NEEDED_MS=LONG_LEASE_AFTER_MS SPARSE_HEARTBEATS=HEARTBEATS_PER_IDLE_ETCD_ACCESS
        SKIP_RENEWALS_FEATURE_LEVEL=compat.feature_levels:
        SPARSE_SINCE=compat.feature_levels:SKIP_RENEWALS_FEATURE_LEVEL
        AccessContext.round=heartbeat_round
        WitnessLink.began_ms=access_began_ms WitnessLink.busy=access_in_flight
        WitnessLink.fetch=reads_snapshot WitnessLink.intent=context
        WitnessLink.promised_until_ms=long_lease_until_ms WitnessLink.renewed=renewing_nodes
        WitnessLink.seen=peer_records WitnessVoter.shows_writer=sees_writer_heartbeats
        WitnessVoter.tend=access_if_due
    """,
    "core.rules.adoption": """
        EVENTS_MAX=EVENT_COUNT_MAX IMPORTED_SLOT=ADOPTED_BITMAP_SLOT release=release_array
    """,
    "core.rules.arrays": """
        INVALID=INVALID_STATE_MESSAGE LAST_IS_LOST=compat.unused:
        last_copy_lost_hint=compat.unused:
        free_slots=unused_slot_indexes has_bits_of_others=is_resyncing_dead_nodes
        apply_change(runners=prepared,projected=on_members)
    """,
    "core.rules.bitmaps": "settle_bitmap=trust_bitmap",
    "core.rules.cluster.capacity": """
        MANY_ARRAYS_FEATURE_LEVEL=compat.feature_levels:
        MANY_ARRAYS_LEVEL=compat.feature_levels:MANY_ARRAYS_FEATURE_LEVEL
        WITNESS_LOG_FEATURE_LEVEL=compat.feature_levels: REPLICAS_MAX=ARRAYS_TIMES_VOTERS_MAX
        array_problem=array_limit_refusal member_problem=member_limit_refusal
        voter_problem=voter_limit_refusal witness_problem=witness_limit_refusal
    """,
    "core.rules.cluster.voters": "birth=bootstrap_entry",
    "core.rules.creation": """
        erase_problem=why_not_erase member_of=to_member taken=name_conflict
        end_snapshot_hint=core.rules.hints: remove_member_hint=core.rules.hints:
    """,
    "core.rules.data_loss": "mirror_sets=core.rules.geometry:",
    "core.rules.exclusive": """
        displaced=nodes_to_stop not_exclusive=not_exclusive_refusal
        settle_owners=keep_started_only_on_owners
    """,
    "core.rules.forks": "half_of=state_of_half is_switch=resolves_fork switch_half=keep_other_half",
    "core.rules.geometry": """
        NEAR=NEAR_LAYOUT_BASE SLOT_HEAD_BITS=SLOT_HEADER_BITS SLOT_PAGE_BITS=BITS_PER_BITMAP_PAGE
        chunk_grain=bitmap_chunk_period_sectors chunk_start=bitmap_chunk_start
        copy_orders=ordered_mirror_sets data_sets=mirror_sets end_sectors=sync_end_sectors
        hold_range=range_to_suspend may_look=may_scrub pages_needed=bitmap_pages_needed
        positions_of=sync_positions_of redundant=has_redundancy
        shown_array_sectors=visible_array_sectors unequal_from_sectors=growth_resync_start
        unequal_to_sectors=bitmap_resync_end size_limit_sectors(head_bits=header_bits)
    """,
    "core.rules.old_copies": """
        Accepted=AcceptedOldCopies least_stamp=min_current_version
        settle_old_copies=expire_old_copies accept_old_copies(stamp=version)
        expire_old_copies(projected=on_members) min_current_version(projected=on_members)
    """,
    "core.rules.placement": """
        is_last_node=is_only_node_started with_node=mark_started_on without_node=mark_stopped_on
    """,
    "core.rules.policy": """
        Policy.NEEDS_APPLIED=WAITS_FOR_APPLY Policy.NEEDS_IDLE=REFUSED_DURING_SYNC
        Policy.NEEDS_SETTLED_SIZE=WAITS_FOR_GROW Policy.NEEDS_SYNC=CAUSES_SYNC
        Policy.RECORD_NOOP=COMMIT_EVEN_IF_NOOP Policy.UNTRACKED=SAFE_TO_REPEAT
    """,
    "core.rules.re_add": """
        SITES_FEATURE_LEVEL=compat.feature_levels:
        SITES_LEVEL=compat.feature_levels:SITES_FEATURE_LEVEL at_failure=with_re_add_fields
        drop_stale_marks=clear_re_add_fields is_covered=is_covered_by_bitmaps
        left_at=version_at_failure may_close_ranks=may_compact_roles
        must_close_ranks=must_compact_roles on_return=begin_member_recovery role_for=role_for_re_add
        version_at_failure(projected=on_members)
    """,
    "core.rules.replacement": "inherit=promote_replacement retire=fail_replaced_member",
    "core.rules.reshape": "close_ranks=compact_roles settle_size=complete_resize",
    "core.rules.site_loss": """
        deferred_for=unfenced_devices lost_with_node=mark_site_loss settle_fence=complete_fence
        unfenced_devices(life=incarnation)
    """,
    "core.rules.site_placement": "misfit=site_conflict without_full_copy=sites_without_full_copy",
    "core.rules.snapshots": """
        free_roles=assignable_roles in_the_way=snapshot_conflict set_reader=set_snapshot_reader
        settle_split=complete_split
    """,
    "core.rules.statecheck": """
        AREA_SLOTS_MAX=CLUSTER_AREA_SLOTS_MAX MISMATCHED_MAX=MISMATCHED_SECTORS_MAX
        NUMBERS_MAX=DEVICE_NUMBERS_MAX
    """,
    "core.rules.sync.bad_sectors": """
        MARKS_MAX=MEMBER_BAD_RANGES_MAX SPAN_MAX_SECTORS=REPAIR_RANGE_MAX_SECTORS
        SUSPECT_MAX=SUSPECT_RANGES_MAX UNREADABLE_MAX=UNREADABLE_RANGES_MAX in_words=format_ranges
        is_expected_back=awaits_bad_sector_re_add look_again=retry_unreadable
        next_span=next_repair_range note=note_bad_sectors on_return=schedule_repair_after_re_add
        span_of=range_in_repair too_many=unreadable_limit_problem with_marks=with_bad_sectors
        within_array=clip_to_array
    """,
    "core.rules.sync.crash_repair": """
        after_lost_bits=after_bitmap_loss may_repair=may_start_crash_repair
        repaired_to=advance_repair settle_repair=clear_finished_repair
        after_bitmap_loss(unaware_of=unsent_failures)
    """,
    "core.rules.sync.mismatches": "MISMATCHES_FEATURE_LEVEL=compat.feature_levels:",
    "core.rules.sync.operations": """
        begin_pass=begin_sync end_pass=end_sync end_vain_pass=end_obsolete_sync
        recover_again=rewind_recoveries stop_looking=cancel_scrub without_looking=without_scrub
    """,
    "core.rules.sync.unowned": """
        UNOWNED_SYNC_FEATURE_LEVEL=compat.feature_levels:
        UNOWNED_LEVEL=compat.feature_levels:UNOWNED_SYNC_FEATURE_LEVEL as_reported=reported_state
        needs_stopped=needs_stopped_array starts_for_check=must_start_for_scrub
    """,
    "core.timing": """
        FEED_MAX_MS=WATCHDOG_FEED_MAX_MS Rule=TimingRule SPREAD_MIN_MS=ELECTION_SPREAD_MIN_MS
        WATCHDOG_PERIODS=WATCHDOG_TIMEOUTS_TO_RESET WATCHDOG_STEP_MS=WATCHDOG_RESOLUTION_MS
        limits=allowed_range mends=suggest_fixes proof=safety_proof_text
        withhold_after=vote_delay_ms Timing.landed_ms=write_settle_ms Timing.outlast=on_any_clock
        Timing.shrink=shorten_for_drift Timing.stretch=lengthen_for_drift
        Timing.truly_at_least=min_true_ms Timing.truly_at_most=max_true_ms
        TimingRule.holds=is_satisfied TimingRule.lowers=fields_to_lower
        TimingRule.of_watchdog=needs_watchdog TimingRule.raises=fields_to_raise
        TimingRule.stated=describe
    """,
    "core.upgrade": """
        level_refusal=why_needs_upgrade Upgrade.announce=send_profile
        Upgrade.base_timing=timing_before_change Upgrade.behind=nodes_below_level
        Upgrade.bootstrap=with_initial_level Upgrade.configured=configured_timing
        Upgrade.levels=feature_levels Upgrade.on_cluster=on_cluster_stored
        Upgrade.resetting=overrides_committed_timing
    """,
    "core.view": """
        NodeView.holding_all=all_suspended NodeView.passes=syncs NodeView.released=unblocked
    """,
    "core.why": """
        PUT_RIGHT=core.leader.waits:ENDS_WHEN_FIXED_TEXT fencing_ends=core.leader.waits:fencing_hint
        no_writer=no_writer_wait waits_of_writer=compat.core_term:
    """,
    "daemon.checks.bundle": """
        Bundle=SupportBundle COMMAND_S=COMMAND_TIMEOUT_S
        SupportBundle.__init__(snapshot=get_statuses)
    """,
    "daemon.checks.checkup": """
        DEADLINE_MS=CHECK_TIMEOUT_MS Examiner=NodeChecker
        NodeChecker.__init__(warnings_now=live_findings) Configuration.file=cluster_file
        NodeChecker.examine=check
    """,
    "daemon.checks.host": """
        CHRONY=CHRONY_CONFIG_GLOBS SLEW_PPM=CHRONY_DEFAULT_SLEW_PPM
        UNORDERED_FLUSH_SINCE=FIRST_KERNEL_WITH_FLUSH_BUG
        doubts=compat.unused:
    """,
    "daemon.exit_codes": """
        EXIT_ADDRESS=EXIT_ADDRESS_UNUSABLE EXIT_FAULT=EXIT_INTERNAL_ERROR
        EXIT_SOCKET=EXIT_CONTROL_SOCKET
    """,
    "daemon.fencing": """
        ReloadableChain=ReloadableFenceChain
        ReloadableFenceChain.__init__(reservation=reservation_fence)
    """,
    "daemon.keys": """
        is_one_machine=all_nodes_on_one_machine plain_text_warnings=unencrypted_link_warnings
    """,
    "daemon.leave_record_writer": """
        record_departures=write_leave_records write_leave_records(members=disks,left=new_records)
    """,
    "daemon.live_config": "DaemonConfig.line=own_node",
    "daemon.mdstat": """
        DEADLINE_MS=daemon.mdstat.publisher:REFRESH_TIMEOUT_MS
        KERNEL_BYTES_MAX=daemon.mdstat.file_reader:MDSTAT_MAX_BYTES
        KERNEL_FILE=daemon.mdstat.publisher: LOOP_SHARE=daemon.mdstat.publisher:MAX_EVENT_LOOP_SHARE
        MdstatCopy=daemon.mdstat.publisher: TICK_S=daemon.mdstat.publisher:REFRESH_S
        log=daemon.mdstat.publisher: rewrite=daemon.mdstat.publisher:rewrite_in_place
    """,
    "daemon.mdstat.bind_mount": """
        END_S=CHILD_TIMEOUT_S NAMESPACE=INIT_MOUNT_NAMESPACE Overlay=BindMount
        PATIENCE_S=KEEPALIVE_TIMEOUT_S STALE_MAX=STALE_MOUNTS_MAX hold=run_mount_child
        is_over=is_mounted_over BindMount.clear=start_child BindMount.tend=keep_mounted
    """,
    "daemon.mdstat.file_reader": """
        HEADER_BYTES=LENGTH_PREFIX_BYTES KERNEL_BYTES_MAX=MDSTAT_MAX_BYTES
    """,
    "daemon.mdstat.publisher": """
        MdstatCopy.__init__(gated=has_error_gates,source=get_arrays) MdstatCopy.applied=on_applied
        MdstatCopy.unreported=unreported_states
    """,
    "daemon.metrics": "start_metrics(handler=queries)",
    "daemon.node_verbs": """
        CALL_S=CALL_TIMEOUT_S CHECKUP_S=CHECKUP_TIMEOUT_S COUNTERS_S=COUNTERS_TIMEOUT_S
        FILE_S=DIAGNOSTICS_TIMEOUT_S
        NodeVerbs.__init__(examiner=checker,remote=remote_calls,drill=fence_drill)
        member_counters@drivers:adapting
    """,
    "daemon.peers": """
        LOOK_S=DEPARTURE_POLL_S cut_off=renamed_or_moved_peers line_of=peer_spec lines_of=peer_specs
        still_needed=active_node_names Peers.__init__(met=on_peer_up,file=cluster_file)
        Peers.amend=update_hello Peers.change=reload Peers.cut_off_by=names_cut_off_by
        Peers.refused_by=names_rejected_by Peers.with_mesh=add_mesh_status
    """,
    "daemon.provision.host": "CONNECT_LIMIT_S=CONNECT_TIMEOUT_S",
    "daemon.provision.system": "COMMAND_LIMIT_S=COMMAND_TIMEOUT_S",
    "daemon.reloading": "reloadable_part=settings_after_reload",
    "daemon.resources": """
        DESCRIPTORS=DESCRIPTOR_LIMIT PRIORITY=REALTIME_PRIORITY in_background=lower_priority
        take_resources=tune_process
    """,
    "daemon.revocation": """
        NAMES_FILE=REVOKED_NAMES_FILE NAMES_MAX_BYTES=NAMES_FILE_MAX_BYTES
        TRANSFER_S=TRANSFER_TIMEOUT_S UNBIND_S=VOTE_REMOVAL_TIMEOUT_S rekeyed=rekeyed_nodes
        revoked_in=revoked_names_in Revocations.__init__(feed=feed_event)
        Revocations.unfenced_names(runners=running_nodes) Revocations.before_stop=revoke_before_stop
        Revocations.connected=on_connected Revocations.listed_names=unfenced_names
        Revocations.make_safe=wait_until_safe_to_revoke
    """,
    "daemon.sandbox": """
        NEXT_STEPS=daemon.sandbox.supervisor:INSTRUCTIONS POLL_S=daemon.sandbox.supervisor:
        PR_SET_PDEATHSIG=daemon.sandbox.supervisor: RESTART_DELAY_S=daemon.sandbox.supervisor:
        SITE_STEPS=daemon.sandbox.supervisor:TWO_SITE_INSTRUCTIONS
        START_TIMEOUT_S=daemon.sandbox.supervisor: STOP_SIGNALS=daemon.sandbox.supervisor:
        STOP_TIMEOUT_S=daemon.sandbox.supervisor: run_sandbox=daemon.sandbox.supervisor:
    """,
    "daemon.sandbox.files": "MARKER=MARKER_FILE ROOT_MAX_BYTES=ROOT_PATH_MAX_BYTES",
    "daemon.sandbox.sites": "Box=SiteStorage SiteStorage.follow_switch=apply_power_state",
    "daemon.sdnotify": "SystemdNotifier.tell=notify SystemdNotifier.watchdog_s=watchdog_timeout_s",
    "daemon.service": """
        CLOSE_DEADLINE_S=daemon.startup: CONTROL_SOCKET=daemon.frontend:
        PROTOCOL_VERSIONS=daemon.startup: Place=daemon.live_config:DaemonConfig
        SECTORS_PER_KIB=daemon.live_config: Service.__init__(place=config)
        Service.ask_stop=request_stop Service.hang_up=request_reload
    """,
    "daemon.sites": "report_member_sites(members=disks)",
    "daemon.timings": "READ_AT_START=NON_RELOADABLE_TIMINGS MAX_FEATURE_LEVEL=core.model.features:",
    "devnames": "NUMBERS=FIRST_NAMED_MINOR is_number=is_numeric_name plain_name=array_name_of",
    "errors": """
        IF_MEANT=core.model.refusal_texts:FORCE_HINT
        IF_OVERWRITTEN=core.model.refusal_texts:OVERWRITE_HINT
    """,
    "fence.agent": """
        END_S=KILL_TIMEOUT_S LIVES_MAX=REMEMBERED_INCARNATIONS_MAX PAUSE_MAX_MS=BACKOFF_MAX_MS
        PAUSE_MIN_MS=BACKOFF_MIN_MS QUIET_MS=SILENCE_AFTER_POWER_OFF_MS
        RESTART_MS=fence.provider:RESTART_GRACE_MS RUNS=AGENT_TIMEOUTS_PER_FENCE
        STATUS_OFF=fence.monitor: AgentFence.__init__(inspect=read_agent_metadata)
        AgentFence.inherit=copy_state_from
    """,
    "fence.agent_metadata": """
        MARGIN_MS=DEADLINE_MARGIN_MS Metadata=AgentMetadata READ_DEADLINE_S=METADATA_TIMEOUT_S
        TIMEOUTS_S=DEFAULT_TIMEOUTS_S AgentMetadata.refusal=why_unusable
        AgentMetadata.timeouts_ms=total_timeout_ms
    """,
    "fence.build": """
        absent=host_fencing_problems check_names=check_agent_node_names described=describe_fencing
        providers=build_providers
    """,
    "fence.chain": """
        MANUAL=MANUAL_FENCE_HINT FenceChain.fence(ask=request) FenceChain.use=set_providers
    """,
    "fence.checks": "SECRET=SECRET_OPTION_PATTERN",
    "fence.corosync": "CONSENSUS_PER_TOKEN=CONSENSUS_TO_TOKEN_RATIO",
    "fence.host_probe": "ANSWER_S=CONNECT_TIMEOUT_S",
    "fence.monitor": """
        RECHECK_MS=RECHECK_OFF_MS RETRY_MS=RETRY_FAILED_MS
        AgentMonitor.__init__(status=query_status,connected=connected_nodes)
        AgentMonitor.distrusts_agent(ask=request) AgentMonitor.distrusts=distrusts_agent
        AgentMonitor.inherit=copy_results_from
    """,
    "fence.passive": """
        by_reboot=confirm_by_reboot by_watchdog=confirm_by_watchdog confirm_by_reboot(ask=request)
        confirm_by_watchdog(ask=request)
    """,
    "fence.power": "POWER=POWER_STATES power_of=query_power_state",
    "fence.pr_commands": """
        ATTEMPTS=COMMAND_ATTEMPTS CONFLICT=CONFLICT_STATUSES
        ONE_KEY=ONE_KEY_ARGUMENT TWO_KEYS=TWO_KEY_ARGUMENT UNSUPPORTED=UNSUPPORTED_TEXT
        Lun.instance=instance_id Lun.is_locked=is_locked_out
    """,
    "fence.pr_status": """
        ATTEMPTS=_host.passthrough:COMMAND_ATTEMPTS DATA_BYTES=_host.passthrough:RESPONSE_BYTES
        SG_STATUSES=_host.passthrough:SG_STATUS_INDEXES COMMAND_ATTEMPTS=_host.passthrough:
        NVME_COMMAND=_host.passthrough: NVME_IOCTL_ID=_host.passthrough:
        NVME_IOCTL_IO_CMD=_host.passthrough: NVME_REPORT=_host.passthrough:
        RESPONSE_BYTES=_host.passthrough: SG_FROM_DEVICE=_host.passthrough:
        SG_HEADER=_host.passthrough: SG_IO=_host.passthrough: SG_STATUS_INDEXES=_host.passthrough:
        Status=ReservationStatus ReservationStatus.shared=all_registrants
    """,
    "fence.process": """
        LIVES_MAX=LOCK_FILE_LINES_KEPT alone=is_only_daemon look=confirm_by_lock
        ProcessLock.acquire(life=incarnation) confirm_by_lock(life=incarnation)
        ProcessLock.hold=acquire
    """,
    "fence.program": """
        INPUT_MAX=INPUT_MAX_BYTES OUTPUT_MAX=OUTPUT_MAX_BYTES Outcome=RunResult TERM_S=KILL_WAIT_S
        TOLD_MAX=QUOTED_CHARS_MAX run_bounded(given=stdin) RunResult.told=summary
    """,
    "fence.provider": """
        Observer=FenceObserver RESTART_MS=RESTART_GRACE_MS Waits=NotConfirmed
        reprieve=reason_to_postpone reason_to_postpone(ask=request) Confirmed.how=evidence
        FenceObserver.ran=command_finished FenceObserver.started=action_started
    """,
    "fence.registrations": """
        LOCKOUT_CHECK_S=PREEMPT_CHECK_TIMEOUT_S listed_devices=devices_matching
        Registrations.__init__(marks=marker_dir,admitted=knows_writer)
        Registrations.__init__(in_use=members_in_use,lun=make_lun,patterns=device_patterns)
        Registrations.covers=is_listed Registrations.is_locked=is_locked_out
        Registrations.lockout=preempted_member Registrations.patterns=device_patterns
        Registrations.reserved_ms=reserved_since_ms
    """,
    "fence.reservation": """
        COMMANDS_MAX=DEVICE_TIMEOUTS_PER_FENCE
        ReservationFence.__init__(find=find_path,host_up=is_host_up,rebooted=has_rebooted)
        Preemption.left_ms=settle_left_ms
    """,
    "fence.stall": """
        O2CB_BEAT_MS=O2CB_HEARTBEAT_MS SANLOCK_STALL_MS=SANLOCK_STALL_MS_PER_TIMEOUT_S
        SWITCH_MS=POWER_OFF_MS TAKEOVER_MS=RESUME_AFTER_FENCE_MS stalls_ms=stall_ms_by_provider
    """,
    "fence.watchdog": """
        Device=WatchdogPort INFO=WATCHDOG_INFO TIMEOUT=TIMEOUT_ARGUMENT
        watchdog_of=configured_watchdog NoWatchdog.harmless=may_disarm Watchdog.harmless=may_disarm
    """,
    "files": "PATIENCE_S=READ_TIMEOUT_S",
    "formatting": "utc=format_utc",
    "handlers.continue_without": """
        Survivor=ContinueWithoutRequest ContinueWithoutRequest.waiver=declare_peer_dead
    """,
    "handlers.error_gate_waits": "gate_waits=error_gate_waits",
    "handlers.fence_ack": """
        DEADLINE_S=CONFIRM_TIMEOUT_S REPEAT_S=RESEND_INTERVAL_S dead_nodes=nodes_to_confirm
        confirm_fencing(word=node_name,look=get_view) nodes_to_confirm(word=node_name)
    """,
    "handlers.fence_drill": """
        CALL_S=CALL_TIMEOUT_S Drill=FenceDrill
        FenceDrill.__init__(remote=remote_calls,fall_silent=drop_messages_for)
    """,
    "handlers.fork_monitor": "ForkMonitor.__init__(forks=detector)",
    "handlers.node_access": "NodeAccess.__init__@drivers:adapting",
    "handlers.shutdown": """
        Shutdown.__init__(inquiry=wait_exchange) Shutdown.stop_here=stop_this_daemon
    """,
    "hostfiles": """
        SHARE=SHARE_DIR TARGETS=INSTALL_PATHS files=files_to_install links=symlinks_to_install
    """,
    "md.activity": "SampledDriver=compat.drivers:",
    "md.aio": """
        Contexts=ContextPool ContextPool.give_back=release ContextPool.take=acquire
        Transfer.writes=is_write
    """,
    "md.buffers": "aligned=as_aligned",
    "md.driver": """
        GateCheck=write_gate: Identity=blockdev:DiskIdentity UNREADABLE_SLOT=UNREADABLE_SLOT_WARNING
        ArrayStatus.bitmap=has_bitmap ArrayStatus.shown_sectors=visible_sectors
        ArrayStatus.shut=read_only BadSectorEvents=compat.drivers: CheckedSync=compat.drivers:
        DriverEvents=compat.drivers: MdDriver=compat.drivers: ScrubbingSync=compat.drivers:
        SlidingSync=compat.drivers:
    """,
    "md.embedded": """
        DRAIN_S=md.embedded.driver:STOP_DRAIN_TIMEOUT_S EmbeddedDriver=md.embedded.driver:
        TELL_S=md.embedded.driver:SLOW_STOP_WARNING_S
    """,
    "md.embedded.array": """
        EmbeddedArray.set_size(shown_sectors=visible_sectors)
        ArraySettings.clear_after_s=bitmap_clear_s ArraySettings.report=report_failure
        EmbeddedArray.avoided=avoided_members EmbeddedArray.check=check_member
        EmbeddedArray.choose=choose_read_source
        EmbeddedArray.finished_everywhere=all_writes_complete EmbeddedArray.pinned=reads_pinned
        EmbeddedArray.reads_until_ms=read_lease_end_ms EmbeddedArray.shown_sectors=visible_sectors
        EmbeddedArray.shut=admin_read_only EmbeddedArray.spectated=is_spectator
    """,
    "md.embedded.bad_sectors": """
        REPORT_AGAIN_MS=REPORT_INTERVAL_MS BadSectors.__init__(report=request_repair)
        BadSectors.read_failed=note_read_error BadSectors.written=note_write
    """,
    "md.embedded.bitmap": """
        SlotBitmap.__init__(prepare_clear=flush_before_clear) SlotBitmap.any_needed=needs_sync
        SlotBitmap.begin=begin_write SlotBitmap.copied=mark_synced SlotBitmap.cover=resize
        SlotBitmap.end=end_write SlotBitmap.need=mark_for_sync
        SlotBitmap.need_all=mark_all_dirty_chunks_for_sync SlotBitmap.needed=extents_to_sync
        SlotBitmap.reaches=can_cover SlotBitmap.replaced=with_chunk_size
    """,
    "md.embedded.driver": """
        DRAIN_S=STOP_DRAIN_TIMEOUT_S TELL_S=SLOW_STOP_WARNING_S
        EmbeddedDriver.__init__(faults=injector,alone=is_only_daemon)
        EmbeddedDriver.set_size(shown_sectors=visible_sectors)
        EmbeddedDriver@drivers:with_released_calls
    """,
    "md.embedded.members": """
        Attached=AttachedMember REFUSAL_REPORT_MS=REJECTED_IO_REPORT_INTERVAL_MS
        MemberSet.__init__(writes=writes,report=report_failure,report_refusal=report_rejected_io)
        AttachedMember.at=sector_of AttachedMember.bad=bad_ranges
        AttachedMember.bad_since_ms=bad_ranges_since_ms AttachedMember.reported=failure_reported
        MemberSet.attached=get MemberSet.close_ranks=compact_roles MemberSet.drop=detach
        MemberSet.failed=note_error MemberSet.incomplete=has_vacant_role
        MemberSet.of_role=members_in_role MemberSet.put=attach MemberSet.take_in=mark_in_sync
        MemberSet.tried=await_io_or_fail_member MemberSet.writes_returned=wait_for_writes
    """,
    "md.embedded.sync": """
        BY_BITMAP=BITMAP_SYNC_KINDS DEPTH=PARALLEL_BATCHES STRETCH_SECTORS=BATCH_SECTORS
        Sync=SyncCopier SyncCopier.by_bitmap=uses_bitmap SyncCopier.limit=copy_up_to
        ranges_for_recovering_member=md.salvage:
    """,
    "md.embedded.writes": """
        Ticket=AdmittedWrite Writes=WriteTracker WriteTracker.finish(ticket=write)
        WriteTracker.wait_until_unblocked(ticket=write) AdmittedWrite.held=blocked
        WriteTracker.all_held=all_suspended WriteTracker.changed=wake_waiters
        WriteTracker.count=admitted_count WriteTracker.enter=admit
        WriteTracker.finished=wait_until_finished WriteTracker.leave=finish
        WriteTracker.locked=lock_range WriteTracker.meets=overlaps_in_flight
        WriteTracker.pending=failure_pending WriteTracker.released=wait_until_unblocked
        WriteTracker.starting=awaiting_activation
    """,
    "md.faults": """
        Access=DiskAccess Action=FaultAction Faults=FaultInjector Freeze=compat.unused:
        Purpose=IoPurpose FaultInjector.before=add_hook FaultInjector.disappear=simulate_removal
        FaultInjector.lift=remove_rule FaultInjector.visit=run_rules Rule.times=times_left
    """,
    "md.io_counters": "CountingDriver=compat.drivers:",
    "md.io_queue": """
        LateError=RequestTimeoutError THREADS=THREADS_MAX
        IoQueue.__init__(on_late_write=on_write_timeout)
        RequestTimeoutError.__init__(access=late_result) IoQueue.give_up=shut_down
        IoQueue.returned=wait_for_requests IoRequest.begun=has_started
        IoRequest.copies=is_resync_write IoRequest.late=late_result IoRequest.since_s=started_s
        IoRequest.writes=is_write RequestTimeoutError.landed=final_result
    """,
    "md.io_threads": "Completions=CompletionQueue IDLE_S=IDLE_THREAD_TIMEOUT_S",
    "md.kernel": """
        CALLS_MAX=md.kernel.driver:THREADS_PER_ARRAY KernelDriver=md.kernel.driver:
        LOOK_S=md.kernel.driver:POLL_S MODULES=md.kernel.driver:
        STOP_AGAIN_MAX_S=md.kernel.driver:STOP_RETRY_MAX_S
        STOP_AGAIN_S=md.kernel.driver:STOP_RETRY_S
        SYNC_DEADLINE_MS=md.kernel.driver:SYNC_STEP_DEADLINE_MS T=md.kernel.driver:
        log=md.kernel.driver:
    """,
    "md.kernel.array": """
        KIND=METADATA_TYPE PROBED_S=CLOSE_WAIT_S PROBED_TRY_S=CLOSE_RETRY_S
        SPEED_KIB=UNTHROTTLED_SPEED_KIB STOPPING_S=STOP_STALLED_AFTER_S
        KernelArray.set_read_only(patience_s=timeout_s) KernelArray.stop(patience_s=timeout_s)
        KernelArray.blocked=blocked_writes KernelArray.cut_off=fail_all_io
        KernelArray.let_go=close_device KernelArray.prepare_syncs=unthrottle_syncs
        KernelArray.record=takeover KernelArray.settle=quiesce KernelArray.settled=quiesced
        KernelArray.stays_broken=keeps_broken_flag_until_reboot +kernel_array
        KernelArray@kept_open:array_calls
    """,
    "md.kernel.array_watcher": """
        LOOK_MS=md.kernel.poll_thread:POLL_MS RETRY_MS=FIRST_RETRY_MS Report=FailureCallback
        Watch=ArrayWatcher ArrayWatcher.__init__(sentinel=thread,report=report_failure)
        ArrayWatcher.look=report_failures
    """,
    "md.kernel.device.array_device": """
        ArrayDevice@kept_open:device_calls log=compat.kept_open:
        Attached=md.kernel.device.attached_member:AttachedMember DEVICES_S=DISK_TIMEOUT_S
        FIRST_ASKS=WRITE_BLOCKING_STATES GIVE_UP_S=MD_TIMEOUT_S
        KernelState=md.kernel.array:KernelArray OLD_MD=OLDEST_KERNEL_SERIES
        SAMPLE_GAP_S=RECHECK_DELAY_S SILENT_S=DISK_UNRESPONSIVE_AFTER_S TRY_S=POLL_S
        status_of=md.kernel.device.attached_member: ArrayDevice.wait_until(patience_s=timeout_s)
        run_in_thread(meanwhile=poll) ArrayDevice.find_thread=find_raid_thread
        ArrayDevice.holders=holder_count ArrayDevice.is_old_md=is_linux_6_1
        ArrayDevice.shown_sectors=visible_sectors ArrayDevice.shut=rejects_writes
        ArrayDevice.thread=raid_thread ArrayDevice.thread_idle=raid_thread_idle
        ArrayDevice.until=wait_until
    """,
    "md.kernel.device.attached_member": """
        Attached=AttachedMember flush=flush_disk
        AttachedMember.set_flag(word=written_as,shown=shown_as) flush_disk(only=only_errnos)
        AttachedMember.changes=transition_count AttachedMember.changing=in_transition
        AttachedMember.good=committed_in_sync AttachedMember.held_at_gate=gate_holds_io
        AttachedMember.in_outage=has_path_outage AttachedMember.md_number=md_major_minor
        AttachedMember.number=disk_number AttachedMember.owes_io=has_outstanding_io
        AttachedMember.phase=gate_phase AttachedMember.rescued=copied_from_failed_mirror
        AttachedMember.set_changing=set_in_transition AttachedMember.standing_in=blocked_for_other
        AttachedMember.unblocks=unblock_count
    """,
    "md.kernel.device.block_size": "start_readonly(later=deferred_paths)",
    "md.kernel.device.link": """
        NameLink.claim_if_free=create_if_name_freed NameLink.is_contested=is_name_taken
    """,
    "md.kernel.device.member_table": """
        MemberTable.attached=require_member MemberTable.failure_due=on_member_failing
        MemberTable.has_reason_to_wait=waits_for_disk_or_failure
        MemberTable.has_single_copy=lacks_redundancy MemberTable.held_by_failure=pending_failure
        MemberTable.in_outage=has_path_outage MemberTable.in_sync=in_sync_members
        MemberTable.in_sync_besides=other_in_sync_members
        MemberTable.is_last_good=is_last_in_sync_copy MemberTable.is_quiet=is_idle_and_healthy
        MemberTable.just_failed=failed_since_unblock MemberTable.members_changed=on_members_changed
        MemberTable.outgoing=failed_members_with_blocked_writes
        MemberTable.recovering=recovering_members MemberTable.refused_by=pending_failure_of
        MemberTable.retry=retry_while_busy MemberTable.strangers=unknown_devices
        MemberTable.ungated=ungated_members MemberTable.vacant=vacant_roles
        MemberTable.waits_at_gate=io_waits_at_gate MemberTable.wants_gates=uses_error_gates
        MemberTable.why_not_change=why_members_cannot_change
    """,
    "md.kernel.device.takeover_file": """
        NOTES_BYTES_MAX=FILE_BYTES_MAX Notes=TakeoverFile read_notes=read_takeover_file
        write_notes=write_takeover_file TakeoverFile.copies_all=full_sync
        TakeoverFile.gated=gate_names TakeoverFile.just_failed=failed_since_unblock
        TakeoverFile.standing_in=blocked_for_other
    """,
    "md.kernel.device.takeover_state": """
        Record=TakeoverState TakeoverState.__init__(_noting=_write_lock)
        TakeoverState.copies_all=full_sync TakeoverState.grown=has_unsynced_growth
        TakeoverState.resynced=mark_resynced TakeoverState.set_copies_all=set_full_sync
    """,
    "md.kernel.driver": """
        ArrayWatcher=md.kernel.array_watcher: FailureCallback=md.kernel.array_watcher:
        CLOSE_RETRY_S=md.kernel.array: CLOSE_WAIT_S=md.kernel.array: METADATA_TYPE=md.kernel.array:
        PollThread=md.kernel.poll_thread: WritesBlockedError=md.kernel.parts.admission:
        poll_delays_s=md.kernel.device.array_device: range_in_repair=core.rules.sync.bad_sectors:
        read_attribute=blockdev: read_takeover_file=md.kernel.device.takeover_file:
        RequestCounts=md.activity:
        CloseWatch=compat.close_watch: REATTACH_DEADLINE_MS=md.kernel._driver.members:
        ADD_GATE_MS=md.kernel._driver.members:REATTACH_DEADLINE_MS
        THREADS_PER_ARRAY=md.kernel._driver.calls:
        CALLS_MAX=md.kernel._driver.calls:THREADS_PER_ARRAY
        WRITE_DRAIN_TIMEOUT_S=md.kernel._driver.holds:
        DRAIN_S=md.kernel._driver.holds:WRITE_DRAIN_TIMEOUT_S POLL_S=md.kernel._driver.calls:
        LOOK_S=md.kernel._driver.calls:POLL_S STOP_RETRY_MAX_S=md.kernel._driver.running:
        STOP_AGAIN_MAX_S=md.kernel._driver.running:STOP_RETRY_MAX_S
        STOP_RETRY_S=md.kernel._driver.running: STOP_AGAIN_S=md.kernel._driver.running:STOP_RETRY_S
        SYNC_STEP_DEADLINE_MS=md.kernel._driver.syncs:
        SYNC_DEADLINE_MS=md.kernel._driver.syncs:SYNC_STEP_DEADLINE_MS
        MODULES=md.kernel._driver.arrays: T=md.kernel._driver.calls: log=md.kernel._driver.calls:
        KernelDriver.__init__(hold_deadline_ms=suspend_deadline_ms,notes_dir=takeover_dir)
        KernelDriver.__init__(gate_check=check_write_gate,root=sysfs_root)
        KernelDriver.set_size(shown_sectors=visible_sectors)
        KernelDriver@drivers:with_released_calls
    """,
    "md.kernel.error_gates.device": """
        BLOCKING_S=DM_SUSPEND_START_WAIT_S REMOVE_S=REMOVE_WAIT_S
        GateDevice.__init__(member=disk_major_minor) GateDevice.adopt=take_over
        GateDevice.arm=load_table GateDevice.drop_parked=fail_parked_io GateDevice.grow=reload
        GateDevice.is_outgrown=is_smaller_than_disk GateDevice.member=disk_major_minor
        GateDevice.number=major_minor GateDevice.park=park_queued_io
        GateDevice.pass_errors=retry_and_pass_errors GateDevice.suspend_park=suspend_park_device
        GateDevice.unpark=resume_parked_io
    """,
    "md.kernel.error_gates.gates": """
        Gate=ErrorGate Gates=ErrorGates Mirrors=ListMirrors TICK_S=PROBE_INTERVAL_S
        answers=is_reachable ErrorGate.__init__(at=dm_position) ErrorGate.check=check_paths
        ErrorGate.end=stop_managing ErrorGate.failure=state ErrorGate.grow=reload
        ErrorGate.is_last=is_last_copy ErrorGate.mirrors=list_mirrors
        ErrorGate.on_due=on_member_failing ErrorGate.refused=on_failure_proposal_refused
        ErrorGate.release=fail_io_for_good ErrorGate.reports=failure_report_count
        ErrorGate.tend=wake_thread ErrorGate.trip=begin_outage
        ErrorGate.withdraw=stop_reporting_failure ErrorGates.adopt=take_over
    """,
    "md.kernel.error_gates.state": """
        Event=GateEvent INHERITED_AS=INITIAL_PHASE_BY_POSITION MemberFailure=GateState
        PASSING_MS=PASS_ERRORS_WINDOW_MS POSITIONS=POSITION_BY_PHASE Phase=GatePhase
        Position=GatePosition GateEvent.DROPPED_EVERYWHERE=FAULTY_ON_ALL_NODES
        GateEvent.ERRORS_PASSED=ERRORS_PASSED_TO_MD GateEvent.GIVE_UP=LAST_COPY_UNREACHABLE
        GateEvent.PASS_ERRORS=LAST_COPY_REJECTS_IO GatePhase.PASSING=PASSING_ERRORS
        GatePolicy.queue=queue_if_no_path GatePosition.ERROR=FAIL_IO GatePosition.PASS=PASS_ERRORS
        GateState.after_probe=event_after_probe GateState.entered_ms=phase_start_ms
        GateState.is_due=should_propose_failure GateState.leaving=is_leaving_array
        GateState.on=apply GateState.outage_ms=outage_start_ms
        GateState.passing_until_ms=pass_errors_until_ms
        GateState.refused=on_failure_proposal_refused GateState.reported=failure_reported
        Reachability.first_ms=answering_since_ms Reachability.last_ms=last_probe_ms
        Reachability.lasted=has_answered_for
    """,
    "md.kernel.flush_monitor": "FlushMonitor.__init__(report=report_failure)",
    "md.kernel.linux.dm": "CONTROL=CONTROL_PATH DmStatus.words=fields",
    "md.kernel.linux.ioctl": """
        ArrayInfo=compat.md_ioctl: DISK_ACTIVE=compat.md_ioctl: DISK_FAULTY=compat.md_ioctl:
        DISK_REMOVED=compat.md_ioctl: DISK_SYNC=compat.md_ioctl: DiskInfo=compat.md_ioctl:
        GET_ARRAY_INFO=compat.md_ioctl: GET_DISK_INFO=compat.md_ioctl: RAID_VERSION=compat.md_ioctl:
        RESTART_ARRAY_RW=compat.md_ioctl: STOP_ARRAY=compat.md_ioctl: STOP_ARRAY_RO=compat.md_ioctl:
        +md_ioctl
    """,
    "md.kernel.linux.openers": "Opener.lasting=is_persistent Opener.text=description",
    "md.kernel.linux.page_cache": "DROP_MS=DROP_DEADLINE_MS PageCaches.applied=drop_if_due",
    "md.kernel.linux.sysfs": """
        AttributeFault=SysfsError ArrayDir.is_accessed=has_io_in_flight
        MemberDir.answered=completed_requests MemberDir.block=block_dir
        MemberDir.count_accesses=enable_iostats MemberDir.is_counted=has_iostats
        MemberDir.sectors_moved=sectors_transferred
        MemberDir.unacknowledged=unacknowledged_bad_blocks
    """,
    "md.kernel.parts.admission": """
        WriteAdmission.__init__(_postponed=_postponed_steps)
        Admission=WriteAdmission PendingError=WritesBlockedError
        WriteAdmission.activated=writes_allowed
        WriteAdmission.answer_while_suspended=end_write_pending_while_suspended
        WriteAdmission.answer_write_pending=end_write_pending
        WriteAdmission.answering=activation_lock WriteAdmission.record=takeover
        WriteAdmission.refuse_if_pending=raise_if_writes_blocked
        WriteAdmission.releasing=brief_block_lock
    """,
    "md.kernel.parts.bad_blocks": """
        BadBlocks.any=has_bad_blocks BadBlocks.avoid=add_to_all_members
        BadBlocks.excuse_sync_errors=clear_sync_read_errors BadBlocks.mark=add_to_member
        BadBlocks.outdated=members_with_stale_entries BadBlocks.rewritten=rewritten_bad_ranges
        BadBlocks.suspected=repair_pending BadBlocks.window=sync_window
    """,
    "md.kernel.parts.bitmap": """
        Bitmap.configure(has_head=has_header) Bitmap.mark_what_md_copies=mark_chunks_md_will_copy
        Bitmap.record=takeover Bitmap.use=set_slot
    """,
    "md.kernel.parts.blocked_writes": """
        EXTENTS_SHOWN=EXTENTS_PER_PAGE REFUSED_S=FAILURE_REPORT_RETRY_S
        BlockedWrites.__init__(_waits=_md_wait_count,_may_go=_committed_faulty_members)
        BlockedWrites.add_failed=allow_unblock_for BlockedWrites.complete=copy_missed_writes
        BlockedWrites.md_waiting=md_may_wait_for_writes
        BlockedWrites.md_waits=md_awaits_failed_writes BlockedWrites.release=unblock
        BlockedWrites.release_last_copy=unblock_last_copy
    """,
    "md.kernel.parts.freezer": """
        Freezer.__init__(_thawing=_refreeze_lock) Freezer.blocked=blocked_writes
        Freezer.claim_sync=disable_refreeze Freezer.start_action=start_sync_action
        Freezer.thawed_by_md=expecting_unfreeze
    """,
    "md.kernel.parts.local_slot": """
        AGE_S=BIT_CLEAR_DELAY_S OwnSlot=LocalBitmapSlot TEXT_BYTES_MAX=SYSFS_WRITE_BYTES_MAX
        LocalBitmapSlot.__init__(has_head=has_header) LocalBitmapSlot.copied=mark_copied
        LocalBitmapSlot.equalize=write_union_to_members
        LocalBitmapSlot.lay_out=convert_format_on_member
        LocalBitmapSlot.merge_own=mark_dirty_for_resync LocalBitmapSlot.needed_in=ranges_to_copy
        LocalBitmapSlot.needed_sectors=sectors_to_copy
        LocalBitmapSlot.next_needed=next_sector_to_copy LocalBitmapSlot.next_set=next_dirty_sector
        LocalBitmapSlot.reaches=is_large_enough_for LocalBitmapSlot.take_from=merge_from_member
        LocalBitmapSlot.tell_needed=restore_resync_bits
    """,
    "md.kernel.parts.member_failures": """
        Failures=MemberFailures STUCK_S=GATE_RELEASE_DELAY_S
        MemberFailures.fail_io_that_md_awaits(free=applied_everywhere)
        MemberFailures.stop_waiting_for_io(free=applied_everywhere)
        MemberFailures.blocked=blocked_writes MemberFailures.committed=close_dropped_members_gates
        MemberFailures.hasten=stop_waiting_for_io MemberFailures.record=takeover
        MemberFailures.release_awaited_gates=fail_io_that_md_awaits
        MemberFailures.report=report_io_error
    """,
    "md.kernel.parts.read_errors": """
        RECENT_US=RECORD_AGE_MAX_US REQUEST_SECTORS=ASSUMED_READ_SECTORS
    """,
    "md.kernel.parts.read_only": "fail_member(array=md) set_faulty(array=md,place=member_dir)",
    "md.kernel.parts.read_policy": """
        ReadPolicy.avoided=avoided_members ReadPolicy.balance=clear_resync_start
        ReadPolicy.balanced=resync_start_cleared ReadPolicy.guard_reads=set_read_error_policy
    """,
    "md.kernel.parts.roles": """
        BAD_BLOCKS_MAX=md.kernel.parts.member_failures: KernelMembers=md.kernel.array:KernelArray
        Roles=MemberRoles MemberRoles.change_role=set_recovery_start
        MemberRoles.marking=guard_bitmap_update MemberRoles.protect_spares=prevent_auto_recovery
        MemberRoles.record=takeover MemberRoles.replaced=replaced_members
        MemberRoles.take_in=mark_in_sync MemberRoles.vacate=vacate_role
    """,
    "md.kernel.parts.shape": """
        Shape=ArrayShape ArrayShape.set_size(shown_sectors=visible_sectors)
        ArrayShape.record=takeover ArrayShape.show=set_visible_size
    """,
    "md.kernel.parts.suspended_ranges": """
        EXTENTS_SHOWN=md.kernel.parts.blocked_writes:EXTENTS_PER_PAGE
        KernelHolds=md.kernel.array:KernelArray
        PendingError=md.kernel.parts.admission:WritesBlockedError
        READ_ERRORS_MAX=md.kernel.parts.read_policy:
        REFUSED_S=md.kernel.parts.blocked_writes:FAILURE_REPORT_RETRY_S moves=sysfs_writes_for_move
        SuspendedRanges.__init__(_wholes=_held_ranges,_suspending=_move_lock)
        SuspendedRanges.suspend(patience_s=timeout_s) SuspendedRanges.all_held=suspend_all_requested
        SuspendedRanges.blocked=blocked_writes SuspendedRanges.drained=suspended_if_md_drains
        SuspendedRanges.held_sectors=requested_sectors
        SuspendedRanges.is_as_requested=is_request_applied
        SuspendedRanges.suspend_unless_pending=suspend_unless_blocked
    """,
    "md.kernel.parts.userspace_copy": """
        RefusedError=MemberIoError STEP_SECTORS=COPY_STEP_SECTORS complete=copy_missed_writes
        copy=compat.unused: refused_ranges=failed_write_ranges copy_missed_writes(array=table)
        copy_range(listed=known_unreadable,array=table)
        SalvageResult=md.salvage: ranges_for_recovering_member=md.salvage:
    """,
    "md.kernel.poll_thread": """
        ARRAYS_PER_ROUND=ROUND_ROBIN_BATCH_SIZE LOOK_MS=POLL_MS MD_MESSAGE=MD_LOG_PREFIX
        ROUND_MS=ROUND_ROBIN_INTERVAL_MS Sentinel=PollThread Watched=WatchedArray
    """,
    "md.kernel.selftest": """
        Bench=TrialArray DISKS=DISK_COUNT Hung=HungOutcome LOOK_S=OBSERVATION_TIME_S
        MisbehavesError=UnexpectedBehaviourError PATIENCE_S=TIMEOUT_S WRITES=FAILING_WRITE_COUNT
        external_metadata=writes_no_superblock holds_hold=suspended_range_blocks_writes
        marked_is_copied=marked_chunks_are_copied release=resolve_failures
        failed_writes_wait(bench=array) frozen_stays_frozen(bench=array)
        gate_holds_errors(bench=array) marked_chunks_are_copied(bench=trial_array)
        suspended_range_blocks_writes(bench=trial_array) writes_no_superblock(bench=array)
        TrialArray.data=read_data TrialArray.hold=suspend TrialArray.mark_all=set_all_bits
        TrialArray.put=write_data TrialArray.second=second_member TrialArray.writes=start_writes
    """,
    "md.kernel.selftest_fixtures": """
        SECTOR=metadata.superblock: SLOT_SECTORS=SLOT_OFFSET_SECTORS TOOL_LIMIT_S=TOOL_TIMEOUT_S
        Writes=ParallelWrites have=is_installed tool=run_tool
        TrialDisks.__init__(breakable=can_inject_faults) run_tool(given=stdin)
        Fault.reads_ms=read_delay_ms Fault.writes_ms=write_delay_ms
        ParallelWrites.acknowledged=acknowledged_offsets ParallelWrites.failed=failed_offsets
        ParallelWrites.waiting=pending_count TrialDisks.breakable=can_inject_faults
        TrialDisks.get=read_image TrialDisks.loop=loop_device TrialDisks.put=write_image
        TrialDisks.set=set_faults
    """,
    "md.kernel.sync": """
        CHECK_S=FAILURE_CHECK_INTERVAL_S LAST_PIECE_SECTORS=REPLACE_TAIL_SECTORS LOOK_MS=POLL_MIN_MS
        KernelSync.__init__(gate_check=check_write_gate) KernelSync.after_crash=is_crash_repair
        KernelSync.by_bitmap=uses_bitmap KernelSync.limit=copy_up_to
    """,
    "md.member_io": """
        CLOSE_S=CLOSE_TIMEOUT_S LateError=md.io_queue:RequestTimeoutError LateWrites=TimedOutWrites
        SECTOR_BYTES=SECTOR THREADS=md.io_queue:THREADS_MAX aligned=md.buffers:as_aligned
        aligned_buffer=md.buffers: IoSettings.alone=is_only_daemon IoSettings.late=timed_out_writes
        MemberIo.can_punch=can_punch_holes MemberIo.copies_returned=wait_for_resync_writes
        MemberIo.give_up=shut_down MemberIo.refuse_if_late=check_no_timed_out_writes
        MemberIo.writes_returned=wait_for_writes +member_io
    """,
    "md.nbd": "NbdLimits=md.nbd.server: NbdServer=md.nbd.server: NbdServerError=md.nbd.server:",
    "md.nbd.protocol": """
        EXPORT_INFO_BYTES=compat.nbd_codec: GREETING_BYTES=compat.nbd_codec:
        OPTION_REPLY_HEADER_BYTES=compat.nbd_codec: OptionReplyHeader=compat.nbd_codec:
        REPLY_BYTES=compat.nbd_codec: Reply=compat.nbd_codec: decode_export=compat.nbd_codec:
        decode_greeting=compat.nbd_codec: decode_option_reply=compat.nbd_codec:
        decode_reply=compat.nbd_codec: encode_client_flags=compat.nbd_codec:
        encode_option=compat.nbd_codec: error_of=nbd_error_of InfoRequest.infos=info_types
    """,
    "md.nbd.socket": "StreamSocket.take=take_buffered",
    "md.open": """
        Md=OpenedDriver open_md=open_driver may_lose_bits(life=incarnation)
        open_driver(alone=is_only_daemon) OpenedDriver.gated=has_error_gates
        OpenedDriver.__init__@drivers:adapting
    """,
    "md.plan": """
        BeforeRun=BeforeRunHook Bitmap=SetBitmapStep RaidDisks=SetRaidDisksStep
        ReadOnly=SetReadOnlyStep Size=ResizeStep TakeIn=MarkInSync Unreadable=SetUnreadableStep
        UnseenFailureError=UncommittedFailureError carry_out=run_steps
        ResizeStep.shown_sectors=visible_sectors
    """,
    "md.raid": """
        RAID10_NEAR2=metadata.layout: Geometry.array_range=range_to_suspend
        Geometry.copy_range=range_to_copy Geometry.groups=mirror_sets
    """,
    "md.salvage": """
        SECTOR_BYTES=SECTOR Salvage=SalvageResult SalvageResult.writes=rewrites_per_copy
        ranges_for_recovering_member=compat.scrub:
    """,
    "md.scrub": "+scrub",
    "members": """
        Look=members.discovery.device_scan:DeviceScan Members=members.members:MemberDisks
        MembersError=members.errors: NewerFoundError=members.errors:NewerCommitError
        Proved=members.members:FoundDevices Registry=members.discovery.registry:DeviceRegistry
        WrongDeviceError=members.errors:
    """,
    "members.adoption": """
        Plain=PlainMember adoption=plan_adoption newer_unnamed=check_for_newer_member
        read_plain=read_plain_member check_for_newer_member(looks=scans)
        PlainMember.beside=bitmap_and_bad_blocks PlainMember.has_node_bits=has_md_cluster_bits
    """,
    "members.area": """
        Check=GateCheck ENTRY_CODEC=members.records: Memo=AreaCache Writing=CommitWrite
        check_writing=check_commit_write own_block=skip_write_gate payload_of=encode_ring_payload
        check_commit_write(writing=write) node_table(writing=write) release_member(writing=write)
        write_member(writing=write,memo=cache,held=locked) AreaCache.nonce=has_nonce
        AreaCache.ring_next=next_ring_index AreaCache.said=last_commit_contents
        AreaCache.spare=duplicate_index CommitWrite.projected=version_on_members
    """,
    "members.claims": """
        Check=GateCheck Marked=ClaimedDisk mark=claim_disk objection=why_not_claim unmark=undo_claim
        why_not_claim(looks=scans) undo_claim(marked=disk) ClaimedDisk.before=original_block
        ClaimedDisk.hold=lock why_not_erase=core.rules.creation:
    """,
    "members.discovery.device_scan": """
        Hold=ExclusiveLock Identity=DiskIdentity Look=DeviceScan candidates=candidate_paths
        hold=lock_exclusive look=scan_device DeviceScan.everywhere=stable_path
        DeviceScan.foreign=foreign_data DeviceScan.in_md=md_problem
        DeviceScan.late_release=has_delayed_release DeviceScan.left_by=member_ids
        DeviceScan.overwritten=ids_if_overwritten DeviceScan.plain=plain_md_problem
        DeviceScan.stamp=version DeviceScan.tail_signature_bytes=tail_signature_offset
        DeviceScan.taken_for=device_id_in_nonce DeviceScan.torn=device_id_if_superblock_torn
        DeviceScan.used_since=changed_since_nonce DeviceScan.witness=witness_id
    """,
    "members.discovery.disks": """
        is_covered=is_hidden_by_device_mapper is_path_of=is_multipath_path listed=list_partitions
        name_everywhere=stable_name
    """,
    "members.discovery.path_cache": """
        BYTES_MAX=FILE_MAX_BYTES PLACES=PATH_CACHE_FILE load_places=load_path_cache
        save_places=save_path_cache save_path_cache(places=paths)
    """,
    "members.discovery.registry": """
        LOOKS_AT_ONCE=PARALLEL_SCANS Owned=ClusterMember REMEMBERED_MAX=KNOWN_PATHS_MAX
        RESCAN_MIN_MS=RESCAN_MIN_INTERVAL_MS Registry=DeviceRegistry
        DeviceRegistry.__init__(look_deadline_ms=scan_deadline_ms)
        DeviceRegistry.__init__(places=path_cache,in_use=disks_in_use)
        DeviceRegistry.after_look=after_scan DeviceRegistry.hint=add_path_hint
        DeviceRegistry.keep_places=save_paths DeviceRegistry.look=scan_device
        DeviceRegistry.look_all=scan_devices DeviceRegistry.numbers=device_numbers
        DeviceRegistry.owned=cluster_members
    """,
    "members.discovery.signatures": """
        contents=describe_contents locate=find_signatures tail_signature_bytes=tail_signature_offset
        Signature.is_table=is_partition_table Signature.words=description
    """,
    "members.errors": "AdoptedError=AdoptedByOtherClusterError NewerFoundError=NewerCommitError",
    "members.forks": """
        Forks=ForkDetector fork_reason=fork_error_message how_to_resolve=resolve_fork_hint
        forked_commit(member=device) ForkDetector.refusal=why_not_use ForkedMember.seen=scan
    """,
    "members.leave_records": """
        LeaveRecordStore.read(life=incarnation) read_record(life=incarnation)
    """,
    "members.members": """
        MARKED_OPS_MAX=members._disks.claiming:PENDING_CLAIMS_MAX Members=MemberDisks
        ONE_NAME=members._disks.verifying:STABLE_PATH_ADVICE
        PENDING_CLAIMS_MAX=members._disks.claiming: STABLE_PATH_ADVICE=members._disks.verifying:
        T=members._disks.access: Proved=FoundDevices Written=WriteResults
        MemberDisks.__init__(places=path_cache,alone=is_only_daemon)
        MemberDisks.write_superblocks(projected=on_members) MemberDisks.too_small=size_problem
        duplicate_device_advice=blockdev: DEVICE=core.model.cures: Hint=core.model.cures:
        mdcadm=core.model.cures: why_not_erase=core.rules.creation: resolves_fork=core.rules.forks:
        min_current_version=core.rules.old_copies: PlainMember=members.adoption:
        check_for_newer_member=members.adoption: plan_adoption=members.adoption:
        read_plain_member=members.adoption: ClaimedDisk=members.claims: claim_disk=members.claims:
        undo_claim=members.claims: why_not_claim=members.claims:
        lock_exclusive=members.discovery.device_scan: stable_name=members.discovery.disks:
        find_foreign_write=members.foreign_writes: adopted_elsewhere_message=members.ownership:
        read_last_commit=members.records: require_uuid=members.superblocks: IoTimeoutError=workers:
        WriteGateClosedError=write_gate: DeviceRegistry=members.discovery.registry:
    """,
    "members.nonce_format": """
        new_value=new_nonce_value plain_problem=why_plain_member_unusable
        was_used_since=changed_since_nonce Nonce.is_of=matches
    """,
    "members.ownership": """
        OUTDATED_HINT=OUTDATED_ARRAY_HINT RECHECK_MS=RECHECK_INTERVAL_MS
        adopted_reason=adopted_elsewhere_message Ownership.on_refused=on_write_refused
    """,
    "members.records": "last_commit(member=device)",
    "members.sector_backups": "OverwrittenSectors=SectorBackups",
    "members.slots": "import_node_bits=import_md_cluster_bitmaps",
    "members.superblocks": """
        project=build_superblock uuid_of=require_uuid build_superblock(stamp=version,owned=guarded)
    """,
    "members.survivor": "mark=write_continue_without_mark shows_newer=has_newer_commit",
    "members.verification": """
        Standing=VerifiedMember is_late_release=is_delayed_release prove=verify_member
        refuse_newer=refuse_newer_format VerifiedMember.guarded=is_cluster_member
        VerifiedMember.plain=plain_md_problem
    """,
    "members.wiping": """
        wipe_behind_area=wipe_after_cluster_area wiped_start=zeroed_start_with_superblock
        wipe_after_cluster_area(standing=proof)
    """,
    "mesh.dial": """
        ABORTS_MIN=ABORTS_BEFORE_DIAGNOSIS Dial=OutgoingConnection EAGER_S=FAST_RECONNECT_PERIOD_S
        Host=MeshCallbacks
    """,
    "mesh.handshake": """
        FAILED=FAILURE_EVENTS aborted=explain_aborted_handshakes explain=explain_failure
    """,
    "mesh.hello": """
        compare=find_mismatch read_refuse=decode_refuse_frame refuse_frame=encode_refuse_frame
        Hello.formed=cluster_uuid
    """,
    "mesh.listener": """
        Accepted=IncomingConnection Stage=HandshakeStage Listener.__init__(index=address_index)
        HandshakeStage.KNOCKED=AWAITING_DISCONNECT HandshakeStage.MET=AWAITING_READY
        HandshakeStage.OVER=CLOSED IncomingConnection.known=link_and_greeting
        IncomingConnection.source=log_label Listener.retire=close_when_idle
    """,
    "mesh.mesh": """
        Mesh.__init__(line=spec,owner=committed_name) Mesh.refusals=refusal_counts
        Mesh.update=update_hello
    """,
    "mesh.options": """
        HEAD_BYTES=FRAME_TYPE_BYTES Limits=MeshLimits PATH_PINGS=UNANSWERED_PINGS_MAX
        endpoint=compat.unused: MeshLimits.answer_ms=link_failover_ms
        MeshLimits.path_ms=link_timeout_ms
    """,
    "mesh.pump": """
        Owner=PumpHandler Pump=SocketPump TURN_MAX=BATCH_MAX SocketPump.__init__(owner=handler)
        SocketPump.poke=poll_after_send
    """,
    "mesh.refusals": """
        REMEMBERED_MAX=REMEMBERED_REFUSALS_MAX Reason=RefusalReason Refusal=MeshRefusal
        Refusals=RefusalLog MeshRefusal.ends=cure MeshRefusal.theirs=peer_reason
        RefusalLog.latest=latest_by_reason RefusalLog.note=record
        RefusalReason.FORMED=SEPARATE_CLUSTERS
    """,
    "mesh.resolve": "numeric=canonical_ip own_address=listen_address",
    "mesh.roster": """
        Address=mesh.tcp:Endpoint Line=PeerSpec REFUSAL_S=REFUSAL_EXPIRY_S
        unknown_key=unknown_key_refusal Peer.__init__(line=spec)
        Peer.links_in_send_order(answer_ms=failover_ms) Link.kick=redial_now
        Link.note_answered=clear_refused Link.note_refused=record_refusal
        Link.note_state=update_state Link.silent_ticks=unanswered_pings Peer.heard=prefer_link
        Peer.hosts=ips_by_host Peer.in_turn=links_in_send_order Peer.is_at=has_address
        Peer.line=spec Peer.live=first_session Peer.unresolved=host_names
        Roster.duplicate=check_duplicate Roster.learn=record_uuid Roster.me=own_greeting
        Roster.outdated=has_outdated_keys Roster.owner=committed_name
        Roster.readmit=recheck_admission SessionKeys.listed=are_authorized
    """,
    "mesh.rtt": """
        PING_SINCE_VERSION=compat.feature_levels:
        SINCE_VERSION=compat.feature_levels:PING_SINCE_VERSION
    """,
    "mesh.tcp": """
        End=Endpoint NO_END=NO_ENDPOINT absent_of=missing_address_warnings ends_of=endpoints_of
        is_here=is_local_address listen_early=listen_freebind shown=format_endpoint
    """,
    "mesh.zap": "ZapHandler.__init__(allow=is_key_allowed)",
    "metadata.bitmap": """
        HEAD_BYTES=BITMAP_HEADER_BYTES PAGE_CHUNK_MAX_SECTORS=compat.unused: are_set=all_set
        chunks_of=chunks_covering count=count_set_bits
    """,
    "metadata.bitmap_slot": """
        MARK=HEADER_MARKER bits_of=strip_header has_head=has_header head=encode_slot_header
        laid_out=conversion_writes conversion_writes(wanted_head=wanted_header)
    """,
    "metadata.checks": """
        area_agrees=check_area_matches_superblock bounds=check_bounds
        internal_bitmap=check_internal_bitmap node_table=check_node_table overlaps=check_overlaps
        check_overlaps(places=sorted_regions) regions(bitmap_head=bitmap_header) Region.what=name
    """,
    "metadata.cluster_area": """
        Header=AreaHeader NONE_INDEX=UNASSIGNED_INDEX blank_area=new_area_writes
        decode_header(where=location) AreaHeader.copy=copy_index
        AreaHeader.covered_sectors=bitmap_covered_sectors
    """,
    "metadata.device": """
        KEPT_BUFFER_BYTES=REUSED_BUFFER_BYTES READ_PAUSE_S=REREAD_PAUSE_S
        REJECTED=WRITE_REJECTED_ERRNOS DeviceWriter.__init__(check=check_write_allowed)
        DeviceReader.read_steady=read_stable DeviceReader.steadily=try_read_stable
        DeviceReader.direct=uses_direct_io DeviceWriter.direct=uses_direct_io
    """,
    "metadata.errors": """
        UnsteadyError=UnstableReadError Where=DeviceLocation MetadataError.__init__(where=location)
        DeviceLocation.plus=offset_by MetadataError.where=location
    """,
    "metadata.layout": """
        LANES=LANES_PER_RING LANE_RECORDS=RECORDS_PER_LANE LEVELS=SUPPORTED_LEVELS
        Layout=MemberLayout PROFILES=RING_AND_SLOT_COUNTS
        RAID1_ROUND_SECTORS=RAID1_SIZE_ALIGN_SECTORS area_with=area_for_slots
        covered_sectors=bitmap_covered_sectors plan_area=plan_adoption_area
        plan_adoption_area(where=location)
    """,
    "metadata.md_cluster_bitmaps": "as_slot=bitmap_from_extents",
    "metadata.plain_md": """
        BITMAP_CLUSTERED=BITMAP_VERSION_CLUSTERED Beside=BitmapAndBadBlocks BitmapHead=BitmapHeader
        NEAR_BYTES=PLAIN_METADATA_END_BYTES decode_bitmap_head=decode_bitmap_header
        encode_bitmap_head=encode_bitmap_header read_beside=read_bitmap_and_bad_blocks
        check_features(guarded=allow_guard_bit) BitmapAndBadBlocks.dirty=bitmap_dirty
        BitmapHeader.plausible=looks_valid
    """,
    "metadata.rings": """
        Record=RingRecord decode_record(where=location) RingRecord.at=version
        RingRecord.key=entry_key
    """,
    "metadata.scan": """
        Member=ScannedDevice Scan=ScanResult has_failed=marks_as_failed
        header_copies=read_header_copies other_superblocks=other_version_superblocks
        group_members(known_at=known_version) marks_as_failed(told=reporter,of=subject)
        scan(known_at=known_versions) ArrayMembers.least_at=required_version
        ArrayMembers.newest_at=newest_version ArrayMembers.outdated=outdated_errors
        ScanResult.all_members=all_devices ScanResult.newest_at=newest_versions
        ScanResult.others=ungrouped ScannedDevice.cut_short=truncated_superblock
        ScannedDevice.newest_at=newest_version ScannedDevice.shown=display_superblock
    """,
    "metadata.superblock": """
        HEAD_BYTES=FIXED_FIELDS_BYTES Superblock.with_guard_bit(owned=guarded)
        decode(where=location,whole=verify_checksum) Superblock.guarded=has_guard_bit
        Superblock.with_guard=with_guard_bit
    """,
    "metrics.recorder": """
        Recorder.journal_fsync=journal_fsync_histogram
        Recorder.suspended_ages_s=suspended_range_ages_s
    """,
    "metrics.server": "CACHE_S=PAGE_CACHE_TTL_S",
    "metrics.snapshot": "families=metric_families",
    "requests": """
        DeviceLook=requests.requests:DeviceScanner RequestError=requests.errors:
        Requests=requests.requests:RequestBuilder Wish=requests.change_request:ChangeRequest
    """,
    "requests.build": """
        FAULTY_WORDS=FAULTY_KEYWORDS KEYWORDS=DEVICE_KEYWORDS
        Looks=requests.change_request:DeviceScans NewUuid=UuidFactory Places=MemberPaths
        SETS=RAID10_SETS Wish=requests.change_request:ChangeRequest action=sync_action adopted=adopt
        attach=add_or_re_add foreseen=predict_states in_set=members_in_raid10_set look_at=scan_of
        replacement=replace_member restore=changes_before_assemble still=set_readonly_or_paused
        add(looks=scans) add_or_re_add(looks=scans) admit(there=connected) assemble(looks=scans)
        erase(places=paths,looks=scans) fail(places=paths,looks=scans) grow(looks=scans)
        predict_states(wish=request) re_add(places=paths,looks=scans)
        remove(places=paths,looks=scans) replace_member(places=paths,looks=scans)
        changes_before_assemble(looks=scans) scan_of(looks=scans) transfer(there=connected)
    """,
    "requests.creation": """
        create_over=create_or_replace create(looks=scans) create_or_replace(looks=scans)
    """,
    "requests.exclusive": """
        owned_here=with_local_owner deactivation_note(wish=request)
        with_local_owner(wishes=requests)
    """,
    "requests.forks": "resolve_fork(forks=detector,looks=scans)",
    "requests.names": """
        belongs_to=describe_membership set_names=superblock_aliases shown=printable
        uuid_in=parse_uuid with_paths=replace_uuids_with_paths find_node(there=connected)
    """,
    "requests.placement": """
        Placement=MemberOptions new_paths=new_member_paths placed=with_placement
        new_member_paths(wishes=requests) with_placement(wish=request,placement=options)
        MemberOptions.of=apply_to
    """,
    "requests.requests": """
        DeviceLook=DeviceScanner Requests=RequestBuilder RequestBuilder.__init__(forks=detector)
        RequestBuilder.wishes=build_changes
    """,
    "requests.resize": "resize(looks=scans)",
    "requests.scope": "is_stopped_here=status.views: scoped=with_scope with_scope(wish=request)",
    "requests.snapshots": "named=named_snapshot wish_for=snapshot_change split(looks=scans)",
    "runtime.attribution": """
        BY_MAX=NAME_MAX_CHARS DEVICES_MAX=DEVICE_LIST_MAX_CHARS asker=proposer_of
        facts=request_fields verified=verified_proposal_id proposer_of(boots=names_by_boot_id)
    """,
    "runtime.change_events": """
        Changes=ChangeReporter WHAT_MAX=DESCRIPTION_MAX_CHARS
        ChangeReporter.__init__(boots=names_by_boot_id) ChangeReporter.take=on_commit
    """,
    "runtime.effect_queue": """
        CLOSE_S=CLOSE_TIMEOUT_S LANE_MAX=QUEUED_EFFECTS_MAX Lane=EffectQueue
        LaneFullError=EffectQueueFullError LaneOwner=EffectQueueOwner
        EffectQueue.__init__(lane_max=queued_max)
        Persister.__init__(written=on_written,refused=on_error) EffectQueue.dropped=dropped_messages
        EffectQueue.persisting=is_journal_thread_alive EffectQueue.remember=persist
        EffectQueue.take=submit
    """,
    "runtime.effects.array_records": """
        AGAIN_MAX_S=RETRY_MAX_S AGAIN_MIN_S=RETRY_MIN_S AGAIN_TRIES=RETRIES_MAX
        FORESEEN=EXPECTED_ERRORS STOPS_MAX=PREPARED_STOPS_MAX StandingArrays=ArrayRecords
        UNCLEAN=UNCLEAN_STOP_MESSAGE text_of=error_text ArrayRecords.__init__(put=enqueue)
        ArrayRecords.expect_stop=register_stop_round ArrayRecords.forget_stop=abandon_stop
        ArrayRecords.has_ended=make_has_stopped_check ArrayRecords.holding_all=all_suspended
        ArrayRecords.note_hold=record_suspended_range ArrayRecords.runs=is_running
        ArrayRecords.shut=prepare_read_only ArrayRecords.stop=prepare_stop
        ArrayRecords.void_stops=discard_stop_rounds
    """,
    "runtime.effects.executor": """
        E=runtime.effects._executor.runner:EffectT Feed=EventCallback
        INSIST_MAX_S=runtime.effects._executor.runner:RETRY_MAX_S
        INSIST_MIN_S=runtime.effects._executor.runner:RETRY_MIN_S
        STOP_AGAIN_MAX_S=runtime.effects._executor.syncs:STOP_RETRY_MAX_S
        STOP_AGAIN_MIN_S=runtime.effects._executor.syncs:STOP_RETRY_MIN_S
        THREAD_LOOKS=runtime.effects._executor.suspensions:MD_IDLE_POLLS_MAX
        THREAD_LOOK_S=runtime.effects._executor.suspensions:MD_IDLE_POLL_INTERVAL_S
        held_by_failure=runtime.effects._executor.commits:why_writes_stay_blocked
        Executor.__init__(members=disks,broken=on_fatal_error)
        Executor.__init__(reserving=reservations,ownership=header_poller)
        Executor.member_failed(doubt=kind) Executor.__init__@drivers:adapting
        log=runtime.effects._executor.runner: EffectT=runtime.effects._executor.runner:
        RETRY_MIN_S=runtime.effects._executor.runner: RETRY_MAX_S=runtime.effects._executor.runner:
        STOP_RETRY_MIN_S=runtime.effects._executor.syncs:
        STOP_RETRY_MAX_S=runtime.effects._executor.syncs:
        MD_IDLE_POLLS_MAX=runtime.effects._executor.suspensions:
        MD_IDLE_POLL_INTERVAL_S=runtime.effects._executor.suspensions:
        why_writes_stay_blocked=runtime.effects._executor.commits:
    """,
    "runtime.effects.header_poll": """
        BATCH_MS=BATCH_TIMEOUT_MS OwnershipWatch=HeaderPoller HeaderPoller.check=check_for_adoption
    """,
    "runtime.effects.local_arrays": """
        LocalArrays.__init__(members=disks,overwritten=sector_backups)
        LocalArrays.__init__@drivers:adapting
    """,
    "runtime.effects.reservations": """
        PACE_S=POLL_PERIOD_PER_MEMBER_S Reserving=MemberReservations
        MemberReservations.applied=forget_if_released
        MemberReservations.lockout=find_preempted_member
    """,
    "runtime.effects.snapshots": """
        WAIT_S=COMMIT_TIMEOUT_S LocalSnapshots.__init__(members=disks)
        LocalSnapshots.after=after_commit LocalSnapshots.before=before_commit
        LocalSnapshots.tend=stop_ended_snapshots
    """,
    "runtime.effects.work_queues": """
        BURST_MAX=UNTHROTTLED_QUEUES_MAX KEYS_MAX=QUEUE_COUNT_MAX QUEUE_MAX=QUEUE_LENGTH_MAX
        Queues=WorkQueues WorkQueues.__init__(broken=on_fatal_error) WorkQueues.idle=wait_idle
    """,
    "runtime.health_samples": "HealthSampler.__init__@drivers:adapting",
    "runtime.history": """
        CLOSE_S=CLOSE_TIMEOUT_S KEPT_MAX=ENTRIES_MAX NUMBER_MAX=ENTRY_NUMBER_MAX
        REMEMBERED=RECENT_EVENTS_MAX WAITING_MAX=QUEUED_LINES_MAX History.after=entries_after
    """,
    "runtime.inbox": "SLICE_S=TIME_SLICE_S",
    "runtime.interfaces": "Feeder=WatchdogFeeder",
    "runtime.loop": """
        ASKERS_MAX=PENDING_PROPOSALS_MAX AnswerSink=ReplyCallback PENDING_MAX=PENDING_EVENTS_MAX
        TOO_MUCH=TOO_MANY_CHANGES Runtime.__init__(stalled_ms=stall_threshold_ms) Runtime.ask=submit
        Runtime.formed=cluster_uuid Runtime.inquiry=wait_exchange Runtime.left=leave_records
        Runtime.left_running=arrays_left_running Runtime.lives=incarnations
        Runtime.on_cluster=on_cluster_stored Runtime.on_formed=on_bootstrapped
        Runtime.persisting=is_journal_thread_alive Runtime.remember=persist
        Runtime.remote=remote_calls Runtime.stopped_in_order=stopped_cleanly
    """,
    "runtime.naming": "boots=names_by_boot_id commit_names=display_names",
    "runtime.observe": """
        CLOSE_S=CLOSE_TIMEOUT_S Facts=EventFields LINES_MAX=QUEUED_LINES_MAX Log=EventLogger
        REPEAT_S=REPEAT_INTERVAL_S SAID_MAX=RECENT_EVENTS_MAX observed=notifications tell=notify
        EventStream.__init__(on=node_name) EventLogger.name=set_node_name
        _Formatter.parts=event_and_fields
    """,
    "runtime.remote": "SERVED_MAX=CONCURRENT_CALLS_MAX",
    "runtime.space": "CHECK_S=CHECK_INTERVAL_S SpaceWatch=FreeSpaceMonitor reserve=preallocate",
    "runtime.store": """
        BEGINNING=VALID_JOURNAL_FRAMES_MIN COMPACT_BYTES=COMPACT_AFTER_BYTES
        COMPACT_DEAD=COMPACT_AFTER_RECORDS FORMAT=NEWEST_FORMAT HEAD=FIRST_FORMAT_HEADER
        Memory=JournalState PromiseRecord=HardStateRecord
        Store.__init__(memory=contents,torn=torn_write_warning) EntryRecord.projected=on_members
        HardStateRecord.promise=hard_state JournalState.projected=versions_on_members
        JournalState.promise=hard_state JournalState.start=start_record JournalState.take=apply
        StartRecord.left=leave_records StartRecord.starts=start_count
        Store.lease_before_ms=previous_lease_ms Store.memory=contents Store.torn=torn_write_warning
    """,
    "runtime.timed_journal": """
        FORGET_S=SLOW_DISK_SHOWN_FOR_S SLOW_S=SLOW_WRITE_S STALLED_S=STALLED_WRITE_S
    """,
    "runtime.wait_exchange": """
        FORGET_S=PEER_WAITS_EXPIRY_S Inquiry=WaitExchange REPEAT_S=ANNOUNCE_INTERVAL_S
        UNASKED=ANNOUNCEMENT_TOKEN for_reply=trim_to_fit_reply merged=merge_waits
        WaitExchange.ask=query_waits WaitExchange.ask_shutdown=request_shutdown
        WaitExchange.heard=peer_waits WaitRecord.waiting=to_wait_info
    """,
    "status.differences": """
        Figure=StateProperty Names=DisplayNames DisplayNames.node(life=incarnation)
    """,
    "status.dry_run": """
        NO_SLOT=PLACEHOLDER_BITMAP_OFFSET in_words=describe_plan nothing=empty_plan
        read_again=reload_plan taken_as_dead=fence_ack_plan
    """,
    "status.health": """
        Assessment=HealthAssessment Condition=HealthReport MIGRATION_MS=LIVE_MIGRATION_MAX_MS
        SHARED_AFTER_MS=SHARE_WAIT_AFTER_MS SLOW_MS=WAIT_DEGRADES_AFTER_MS
        in_detail=detail_with_health in_mdstat=mdstat_with_health word_for=state_with_health
        worth_sharing=waits_to_share HealthAssessment.__init__(shared=peer_waits)
        detail_with_health(condition=report) mdstat_with_health(condition=report)
        state_with_health(condition=report,word=state) HealthAssessment.of_array=rate_array
        HealthAssessment.of_arrays=rate_arrays HealthAssessment.of_cluster=rate_cluster
    """,
    "status.mdstat_rows": "MdstatRows.refresh(here=local_state,conditions=health_reports)",
    "status.measurements": "survives_without=core.rules.geometry:",
    "status.speed": """
        SAMPLE_MIN_MS=SAMPLE_INTERVAL_MIN_MS SPAN_MS=AVERAGING_WINDOW_MS Speeds=SyncSpeeds
        SyncSpeeds.note=record
    """,
    "status.views": """
        Here=LocalState WRITER=WRITER_ROLE alive=connected_nodes expected=awaited_sync
        names_of=node_names note_progress=record_progress stamps_of=commit_versions
        started=assemble_reply states_of=array_states waiting=named_waits detail(here=local_state)
        details(here=local_state) mdstat(here=state) mdstat_array(here=local_state)
        members(here=local_state) snapshot_detail(here=local_state) status(here=state)
        why(strangers=unknown_arrays,refused=refused_links) LocalState.numbers=device_numbers
        LocalState.since_s=connected_since_s
    """,
    "status.wait_ages": "Waits=WaitAges WaitAges.dated=with_ages",
    "status.write_caches": "READ_S=READ_TIMEOUT_S with_caches=with_write_caches",
    "tools.cli.checks": "ON_ARRAYS=ARRAY_ACTIONS",
    "tools.cli.command": """
        KEYWORDS=DEVICE_KEYWORDS LONE_ACTIONS=DEVICELESS_ACTIONS Plea=HelpRequest
        SCOPED_ACTIONS=OPTIONAL_ARRAY_ACTIONS Command.__init__(given=options) Command.given=options
        Command.names=named_devices Command.only=with_steps
        Command.parts=split_by_action Command.places=daemon_paths Command.words=to_argv
        HelpRequest.what=option Step.place=daemon_path Step.word=typed_name
    """,
    "tools.cli.grammar": "read=parse_unchecked",
    "tools.cli.options": """
        Kind=OptionKind Standing=OptionSupport Option.also=synonyms Option.forces=required_mode
        Option.refused=refused_in Option.sets=default_mode Option.standing=support
        Option.text=help_text Option.value=metavar Option.why=note OptionKind.LONE=DEVICELESS
        OptionKind.SCOPED=OPTIONAL_ARRAYS OptionSupport.OWN=MDCADM_ONLY
    """,
    "tools.cli.table": """
        GROUPS=OPTION_GROUPS OWN_BY_RELEASE=OPTIONS_BY_RELEASE by_letter=option_by_letter
        names_of=option_names
    """,
    "tools.cli.values": """
        INVALID_EXIT=USAGE_EXIT NO_HOST=NO_HOMEHOST_VALUES absolute=absolute_path
        action=parse_sync_action bitmap_of=bitmap_kind consistency_policy=check_consistency_policy
        count=parse_count is_short=is_short_md_name metadata=parse_metadata_version
        names_member=is_member_id new_name=check_new_name nodes=parse_node_count
        set_name=superblock_name
    """,
    "tools.commands.assembly": """
        Assembly=AssemblySelector AssemblySelector.names=arrays_to_start
        AssemblySelector.resolve=resolve_array
    """,
    "tools.commands.changes": """
        Changer=compat.commands: create_args=tools.commands.create: grow_args=tools.commands.grow:
        manage_args=tools.commands.manage: proposal=new_proposal_id
    """,
    "tools.commands.doctor": """
        Examined=NodeCheckup compare=diagnose_checkups examine_all=collect_checkups
        text=diagnosis_text NodeCheckup.offset_ms=clock_offset_ms
    """,
    "tools.commands.fence_test": """
        POWER=fence.power:POWER_STATES Result=PowerTestResult daemon_problems=why_peers_cannot_fence
    """,
    "tools.commands.readiness": "EXPLAIN_S=WHY_QUERY_INTERVAL_S REPLY_S=REPLY_TIMEOUT_S",
    "tools.commands.reports": """
        REPORTS=compat.commands: TEST_ERROR=EXIT_TEST_ERROR WAIT_ERROR=EXIT_WAIT_ERROR
        error_code=failure_exit_code
    """,
    "tools.commands.scheduled_check": """
        DEFAULT_DAYS=DEFAULT_INTERVAL_DAYS DAY_S=tools.commands._check_run:
        ArrayDetail=control.arrays: SyncState=control.arrays: ActionArgs=control.verbs:
        ArrayArgs=control.verbs: SyncActionName=control.verbs: Verb=control.verbs:
        new_proposal_id=tools.commands.changes: wait_for_sync=tools.commands.reports:
        check_result_text=tools.render.detail:
    """,
    "tools.commands.support_bundle": "FILES=FILES_PER_NODE",
    "tools.inspection.bitmaps": """
        EXTENTS_MAX=JSON_EXTENTS_MAX EXTENTS_PRINTED=TEXT_EXTENTS_MAX Slot=SlotBits
        bitmaps=bitmap_report perhaps_unequal=describe_possible_mismatch
        read_slots(member=scanned_device) SlotBits.steady=stable
    """,
    "tools.inspection.commits": """
        Commit=RingCommit behind_rings=check_superblock_behind forks=check_conflicts
        state_of=committed_member unlike_commit=check_superblocks_match
        unreadable=check_commit_states without_commit=check_superblock_ahead
        check_superblock_ahead(member=device) check_superblock_behind(member=device)
        commits_of(member=device) committed_member(member=device)
    """,
    "tools.inspection.extract": "STEP_SECTORS=COPY_STEP_SECTORS",
    "tools.inspection.forks": "ADVICE=FORK_ADVICE forks_among=find_forks forks_of=forks_in_array",
    "tools.inspection.payload": """
        Plain=JsonValue outline=indented_lines committed_state(where=location)
        decode_payload(where=location)
    """,
    "tools.inspection.report": """
        absent_data=absent_members_json absent_lines=absent_member_lines no_area=plain_member_note
        number_or=format_optional what_it_is=describe_ungrouped_device
        describe_ungrouped_device(member=device) plain_member_note(member=device)
        Report.data=json_items
    """,
    "tools.inspection.verdicts": """
        Absent=AbsentMember CUT_SHORT=TRUNCATED_TEXT Standing=ArrayVerdicts standing=judge_members
        Member=ScannedDevice
    """,
    "tools.inspection.verify": "PARTS=METADATA_PARTS Findings.looked=checked_parts",
    "tools.inspection.views": """
        checkpoints=checkpoint_report rings=ring_report superblocks=superblock_report
    """,
    "tools.inspection.voters": "quorum=voters_report read_nonce(member=scanned_device)",
    "tools.live.alerts": """
        BLOCKED_MS=BLOCKED_ALERT_MS DAEMON_LOST_MS=DAEMON_LOST_ALERT_MS HELD_MAX=KEPT_ALERTS_MAX
        Look=ClusterPoll MAILED=MAILED_EVENTS NO_WRITER_MS=NO_WRITER_ALERT_MS Tracker=AlertDetector
        WAITING_MS=WAITING_ALERT_MS Wanted=MonitorOptions AlertDetector.__init__(wanted=options)
        AlertDetector.on_poll(look=poll) Outbox.__init__(everywhere=every_node_sends)
        Alert.third=program_detail_argument AlertDetector.blind=on_poll_failed
        AlertDetector.see=on_poll MonitorOptions.has=watches Outbox.due=take_alerts_to_send
    """,
    "tools.live.delivery": """
        Messenger=AlertSender PROGRAM_MAX_S=PROGRAM_TIMEOUT_S Ways=AlertChannels message=alert_text
        AlertSender.__init__(ways=channels,mdstat=get_mdstat_text) AlertChannels.any=any_enabled
    """,
    "tools.live.events": """
        LOOK_S=STDOUT_CHECK_INTERVAL_S concerns=matches_arrays kinds_of=parse_kinds
        names_of=resolve_names
    """,
    "tools.live.monitor": """
        DELAY_S=DEFAULT_POLL_S INCREMENT_PERCENT=REBUILD_STEP_PERCENT PAUSE_S=MIN_POLL_S
        SOON_S=FAST_POLL_S
    """,
    "tools.live.screen": """
        Screen.__init__(keys=keyboard) Screen.ended=quit_pressed Screen.inputs=input_streams
    """,
    "tools.live.stream": """
        BEGUN=STREAM_BEGUN FIRST_S=RETRY_MIN_S LONGEST_S=RETRY_MAX_S LOST=STREAM_LOST
        RESUMED=STREAM_RESUMED Stream=EventSubscription
        EventSubscription.__init__(patient=retry_forever) EventSubscription.step=wait_for_events
        EventSubscription.up=is_subscribed
    """,
    "tools.live.watch": """
        BUSY_S=FAST_POLL_S IDLE_S=IDLE_POLL_S SILENCE_S=REPLY_TIMEOUT_S SOON_S=MIN_POLL_S
        told=comparable_state comparable_state(scene=state)
    """,
    "tools.live.watch_view": """
        BAR=BAR_WIDTH Block=LineGroup LASTING_MS=MIN_WAIT_SHOWN_MS PROBLEM_LINES_MAX=ERROR_LINES_MAX
        Scene=WatchState Section=ScreenSection allot=allocate_lines cut=fit_blocks
        in_sync=count_in_sync lasting=long_waits progress=progress_text snapshot=snapshot_text
        span=format_duration window=layout_screen layout_screen(scene=state)
        group_by_cause=tools.render.causes:
        snapshot_text(scene=state) ScreenSection.share=weight WatchState.running=node_counts
    """,
    "tools.mdadm.examine": """
        Shown=ExaminedMember shown=examine_member examine_member(member=scanned_device)
        ExaminedMember.stored=stored_checksum
    """,
    "tools.mdadm.examine_bitmap": """
        Bits=BitmapSummary Found=DeviceBitmaps NODES_MAX=MD_CLUSTER_NODES_MAX
        DeviceBitmaps.head=md_header
    """,
    "tools.mdadm.examine_other": "by_mdadm=examine_with_mdadm",
    "tools.mdadm.mdadmconf": """
        Conf=MonitorConf NO_FILES=CONFIG_KEYWORDS device_words=device_patterns
        load=load_monitor_conf parse=parse_monitor_conf ArrayLine.is_for=matches_device
    """,
    "tools.mdadm.passthrough": """
        REFUSED_EXIT=tools.cli.checks: could_be_ours=why_may_be_clustered hand_over=pass_to_mdadm
        spell_out=expand_short_names wanted=is_for_mdadm
    """,
    "tools.mdcinspect": """
        EXIT_FINE=EXIT_OK EXTRACT=EXTRACT_VIEW LOOKS_MAX=SCANS_MAX LOOK_PAUSE_S=SCAN_PAUSE_S
        RING_MEMBERS_MAX=MEMBERS_MAX_WITH_RINGS View.make=make_report View.rings=needs_rings
        View.text=description
    """,
    "tools.ocf": """
        Agent=ResourceAgent COMMIT_S=STOP_COMMIT_WAIT_S ResourceAgent.__init__(limit_s=timeout_s)
    """,
    "tools.output": """
        ASKED_MAX=PROMPTS_MAX NAME=PROGRAM_NAME device_of=array_path link_of=array_link
        nobody_reads=discard_stdout ready_streams=prepare_streams Output.paint=colourize
        Output.read_by_somebody=stdout_has_reader Output.say=info Output.terminal=is_terminal
    """,
    "tools.pages": "files=generated_files",
    "tools.render.cluster": """
        COLOUR=STATE_COLOURS link_ends=link_endpoints why_lines=compat.unused:
        WaitInfo=control.arrays: wait_facts=tools.render.causes:
    """,
    "tools.render.detail": """
        available=roles_in_sync enough=has_all_data state_words=state_text test_code=test_exit_code
        detail_text(word=typed_path)
    """,
    "tools.render.dry_run": """
        action=describe_request member_action=describe_member_action text=verbose_text
        verbose_text(said=request)
    """,
    "tools.render.health": """
        CODES=EXIT_CODES DEGRADED=EXIT_DEGRADED UNUSABLE=EXIT_UNUSABLE describe=describe_wait
        problems=health_problems
    """,
    "tools.render.history": """
        NUMBER_MAX=ENTRY_NUMBER_MAX about=filter_by_arrays latest=fetch_latest text=history_text
        words=describe_event local_time(shape=time_format)
    """,
    "tools.render.progress": "Bar=BarProgress Lines=LineProgress Progress=ProgressDisplay",
    "tools.serve.command": "Reporter=StatusReporter",
    "tools.serve.export": """
        PAUSE_MAX_MS=LEASE_GRACE_MS RELEASE_S=DEACTIVATE_TIMEOUT_S
        RENEW_MIN_S=MIN_RENEWAL_INTERVAL_S
        Export.__init__(name=array_uuid,tls=tls_options,report=report_status)
    """,
    "tools.serve.qemu": """
        EXIT_S=EXIT_TIMEOUT_S RECONNECT_S=RECONNECT_DELAY_S START_S=START_TIMEOUT_S
        check=check_can_start server=start_server
    """,
    "tools.setup.choices": """
        check_agent=check_fence_agent is_stable=is_stable_path risks=fencing_and_quorum_risks
        SharedDisk.obstacle=unusable_reason
    """,
    "tools.setup.files": """
        Key=TomlKeyPath checked=parse_planned_settings lost_keys=changed_keys shown=display_lines
        values_of=flat_toml_values
    """,
    "tools.setup.hosts": """
        HELPER=PROVISION_COMMAND Host=HostSession each=run_on_all resolve=resolve_ssh_target
        HostSession.files=config_texts HostSession.mdcadm=run_mdcadm
    """,
    "tools.setup.request": "Table=TomlTable",
    "tools.setup.steps": """
        Plan=SetupPlan Step=SetupStep WAIT_LIMIT_S=WAIT_TIMEOUT_S host_tests=host_test_steps
        new_lines=new_node_lines on_each=step_on_all wait_joined=wait_for_join_step
        SetupPlan.doctor=doctor_host
    """,
    "wire.errors": "LevelError=FeatureLevelError",
    "wire.schema": """
        BYTES_MAX_BYTES=BINARY_MAX_BYTES Mismatch=TypeMismatch Record=CompiledRecord Shape=TypeCodec
        TooNew=NeedsHigherFeatureLevel describe=describe_value union_shape=union_codec
        Compiler.__init__(level=feature_level) CompiledRecord.width=field_count
        Compiler.record=compile_record Compiler.shape=codec_for Compiler.union=compile_record_union
        TypeMismatch.steps=reversed_path
    """,
    "witness.client": "Contents=WitnessContents Register.snapshots=snapshot_count",
    "witness.disk": "TABLE_OFFSET_BYTES=SLOTS_OFFSET_BYTES",
    "witness.etcd": """
        DEFAULT_PORT=witness.etcd_gateway: Json=witness.etcd_gateway:
        LOGIN_TIMEOUT_S=witness.etcd_gateway: PASSWORD_BYTES_MAX=witness.etcd_gateway:
    """,
    "witness.etcd_gateway": "Gateway=EtcdGateway",
    "witness.initialize": "DRAIN_S=WRITE_DRAIN_S",
    "witness.service": """
        IDENTIFY_S=ID_POLL_INTERVAL_S QUOTA_CHECK_S=QUOTA_CHECK_INTERVAL_S Witnesses=WitnessService
        WitnessService.__init__(broken=on_fatal_error,feed=post_event)
    """,
    "workers": """
        AccessLateError=IoTimeoutError BUSY_MAX_S=THREAD_START_PAUSE_MAX_S
        QUICK_S=THREAD_START_PAUSE_S SPARE_MAX=IDLE_THREADS_MAX
        told_of_threads=reporting_thread_crashes Workers.run(goes_on=keep_waiting)
        reporting_thread_crashes(broken=on_crash) Workers.idle=wait_idle Workers.is_late=is_overdue
        Workers.outstanding=running_calls
    """,
    "write_gate": """
        Gate=WriteGate GateShutError=WriteGateClosedError WriteGate.refused=refused_count
        WriteGate.shut=close
    """,
}
