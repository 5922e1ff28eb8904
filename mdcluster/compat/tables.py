"""The modules and names that have moved or changed since a release. Paths omit `mdcluster.`.

A row of `NAMES` belongs to the module's present path, and has one of these forms:

    old=new                   a renamed class, function or constant
    old=other.module:new      one that moved; `new` is empty if the name is unchanged
    Class.old=new             a renamed attribute or field; `new` may be a dotted path
    Class.method(old=new)     renamed keywords of a method or function, separated by commas
    +shim                     a module of this package to import, which patches the module itself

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
    "md.gated": "md.error_gate_driver",
    "md.ioctl": "md.kernel.linux.ioctl",
    "md.kernel.admission": "md.kernel.parts.admission",
    "md.kernel.attached": "md.kernel.device.attached_member",
    "md.kernel.bad_blocks": "md.kernel.parts.bad_blocks",
    "md.kernel.bitmap": "md.kernel.parts.bitmap",
    "md.kernel.bits": "md.kernel.parts.local_slot",
    "md.kernel.block_size": "md.kernel.device.block_size",
    "md.kernel.blocked": "md.kernel.parts.blocked_writes",
    "md.kernel.closes": "md.kernel.linux.close_watch",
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
    "blockdev": "GATE_PREFIX=ERROR_GATE_PREFIX is_gate=is_error_gate",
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
    "compat.handler": """
        FOLLOW_UP_S=handlers.proposals:FOLLOW_UP_TIMEOUT_S
        HEALTH_PAUSE_MAX_S=handlers.health_monitor:HEALTH_INTERVAL_MAX_S
        HEALTH_S=handlers.health_monitor:HEALTH_INTERVAL_S
        HEALTH_SHARE=handlers.health_monitor:HEALTH_CPU_SHARE
        KEPT_MAX=handlers.proposals:CACHED_REQUESTS_MAX LOOK_S=handlers.queries:REFRESH_DELAY_S
        LOOK_SHARE=handlers.queries:REFRESH_CPU_SHARE
        PROGRESS_S=handlers.node_access:PROGRESS_INTERVAL_S
        STATUSES_AT_ONCE=handlers.queries:STATUS_BATCH_SIZE Surroundings=HandlerContext
        Handler.__init__(requests=builder,around=context,slow_disk=disk_waits)
        Handler.snapshot=metrics_snapshot HandlerContext.shown=flush_mdstat
        HandlerContext.with_mesh=add_mesh_status
    """,
    "config.clusterips": "ClusterFile.digest=voters_digest ClusterFile.keyed=uses_keys",
    "config.errors": """
        MISTAKES_MAX=ERRORS_MAX Mistake=ConfigProblem MistakesError=ConfigFileError
        Wrong=InvalidValueError ConfigFileError.__init__(mistakes=errors)
        ConfigFileError.mistakes=errors
    """,
    "config.fencing": """
        Agent=AgentSettings DEADLINE_LIMITS=DEADLINE_LIMITS_MS Fencing=FenceSettings
        INPUT_BYTES_MAX=AGENT_STDIN_BYTES_MAX RESERVED=RESERVED_OPTIONS
        SETTLE_LIMITS=SETTLE_LIMITS_MS devices=parse_devices mistakes=find_conflicts
        nodes=parse_nodes options=parse_options order=parse_order find_conflicts(fencing=settings)
    """,
    "config.flat_settings": "listing=flatten_settings",
    "config.identity": "BEGUN_FILE=PROVISIONAL_NODE_FILE keep=finalize_identity",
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
        SITE_NAME_WORDS=SITE_NAME_DESCRIPTION Sites=SiteSettings SiteSettings.of=sites_of
    """,
    "config.timing_repair": "repair=find_safe_timings find_safe_timings(chosen=user_set)",
    "control.access": """
        LOOKUP_MAX_S=LOOKUP_TIMEOUT_S READERS_MAX=READ_ONLY_CLIENTS_MAX
        READER_PAUSE_S=READ_ONLY_DELAY_S
    """,
    "control.arrays": """
        ArrayBrief=ArraySummary ArrayWord=ArrayStateName MemberWord=MemberStateName
        Started=StartResult SyncWord=SyncKindName Waited=WaitResult Waiting=WaitInfo
    """,
    "control.checkup": "Power=PowerStatus verdict=summarize_findings",
    "control.client": """
        CONNECT_MAX_S=CONNECT_TIMEOUT_S NOTHING_CHANGED=core.model.refusal_texts:
        PATIENCE_S=RECONNECT_TIMEOUT_S PERHAPS_BEFORE=OUTCOME_UNKNOWN_ADVICE
        WAIT_PATIENCE=WAIT_RECONNECT_FACTOR
        Client.__init__(silence_s=silence_timeout_s,patience_s=reconnect_timeout_s) Client.ask=query
        Client.take=read_messages
    """,
    "control.dry_run": "PlanData=DryRunData",
    "control.errors": "LostError=ConnectionLostError SilentError=DaemonSilentError",
    "control.event_kinds": "details=format_fields",
    "control.json_records": "build=from_json plain=to_json",
    "control.mdstat_text": "MdstatText=MdstatRenderer",
    "control.protocol": """
        State=ReplyState decode_answer=decode_daemon_line request_id=parsed_request_id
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
    "core": "+core_config +core_term",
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
    "core.env": "Env.after=set_timer_in",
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
        in_force=effective_timing values_of=committed_values
        JointTiming.expiry_ms=all_leases_expired_ms JointTiming.sides=old_and_new
    """,
    "core.leader.commit.activation": "activation_wait(membership=detector)",
    "core.leader.commit.apply_progress": """
        AT_IT_MAX_MS=APPLY_EXTENSION_MAX_MS AppliedBy=ApplyProgress
        ApplyProgress.__init__(membership=detector)
        ApplyProgress.is_late(track=pipeline,life=incarnation) ApplyProgress.lagging(track=pipeline)
        ApplyProgress.missed_stop(track=pipeline,life=incarnation)
        ApplyProgress.must_be_evicted(track=pipeline,life=incarnation)
        ApplyProgress.on_apply_ack(track=pipeline)
        ApplyProgress.on_restarted(life=incarnation,tracks=pipelines)
        ApplyProgress.progress_of_others(track=pipeline) ApplyProgress.waits(track=pipeline)
        ApplyProgress.why_late(track=pipeline) ApplyProgress.missing=lagging
        ApplyProgress.must_go=must_be_evicted ApplyProgress.others=progress_of_others
        ApplyProgress.restarted=on_restarted ApplyProgress.told=on_apply_ack
    """,
    "core.leader.commit.commits": """
        ANSWER_MS=REPLY_ALLOWANCE_MS HERITAGE_MAX=KEPT_PROPOSAL_IDS_MAX
        PROJECT_AGAIN_MAX_MS=SUPERBLOCK_RETRY_MAX_MS PROJECT_TIMER=SUPERBLOCK_TIMER
        Commits.advance(track=pipeline) Commits.answer(ask=proposal)
        Commits.capacity_refusal(track=pipeline) Commits.has_own_start_or_stop(track=pipeline)
        Commits.has_pending(track=pipeline) Commits.is_pending(track=pipeline)
        Commits.note_leave_record(track=pipeline) Commits.on_restarted(life=incarnation)
        Commits.previous_voters(track=pipeline) Commits.propose(ask=proposal)
        Commits.round_done(track=pipeline,runners=running_nodes)
        Commits.round_failed(track=pipeline) Commits.unblock_early(track=pipeline)
        Commits.any_under_way=has_pending Commits.deciders=previous_voters
        Commits.excuse=note_leave_record Commits.gate_opened=on_gate_opened Commits.next=advance
        Commits.no_room=capacity_refusal Commits.on_project_timer=on_superblock_timer
        Commits.on_still=on_sync_quiesced Commits.own=propose_internal
        Commits.patrol=refresh_superblocks Commits.reproject_all=rewrite_all_superblocks
        Commits.tracks=pipelines Commits.under_way=is_pending
    """,
    "core.leader.commit.dry_run": """
        Advise=DryRunCallback Foresight=DryRunner DryRunner.on_consult=on_dry_run
    """,
    "core.leader.commit.evaluation": """
        Evaluation=ProposalEvaluator state_of=committed_state
        ProposalEvaluator.__init__(ledger=stable_state,tracks=pipelines)
        ProposalEvaluator.__init__(missing=lagging)
        ProposalEvaluator.__init__(in_reach=has_reachable_quorum,membership=detector)
        ProposalEvaluator.apply_wait(track=pipeline)
        ProposalEvaluator.evaluate(track=pipeline,ask=proposal,runners=prepared,first=preceding)
        ProposalEvaluator.refusal(track=pipeline,ask=proposal)
        ProposalEvaluator.retry_reason(track=pipeline) committed_state(track=pipeline)
        ProposalEvaluator.others=other_arrays ProposalEvaluator.too_early=apply_wait
        ProposalEvaluator.unsettled=retry_reason
    """,
    "core.leader.commit.outages": """
        SuperblockOutages.due=members_to_fail SuperblockOutages.is_timing=in_retry_time
    """,
    "core.leader.commit.pipeline": """
        Ask=Proposal Commit=UnappliedCommit OPEN_MAX=UNAPPLIED_MAX Track=Pipeline
        Pipeline.must_apply_on(life=incarnation) Pipeline.unsent_failures(life=incarnation)
        Pipeline.again_ms=superblock_retry_ms Pipeline.ask=proposal
        Pipeline.at_it_ms=progress_reported_ms Pipeline.awaits=must_apply_on
        Pipeline.before=previous_state Pipeline.departed=leave_records Pipeline.held_by=stored_by
        Pipeline.is_told=is_distributed Pipeline.leaving=awaiting_tombstone Pipeline.open=unapplied
        Pipeline.refused=stall_reason Pipeline.released=unblocked
        Pipeline.reproject=rewrite_superblocks Pipeline.unaware_of=unsent_failures
        Pipeline.under_way=applying Pipeline.wait_ms=resend_ms Pipeline.writing=writing_superblocks
        Proposal.proposal=proposal_id Stage.PROJECTING=WRITING_SUPERBLOCKS
        UnappliedCommit.applied_ms=first_applied_ms UnappliedCommit.ask=proposal
        UnappliedCommit.is_mark=is_version_bump UnappliedCommit.must=must_apply +pipeline
    """,
    "core.leader.commit.round_planner": """
        AskNodes=StartRound Missing=MissingDevices Opened=OpenResult Preparing=RoundPlanner
        RoundPlanner.start(track=pipeline,ask=proposal) OpenResult.runners=nodes
        RoundPlanner.commits=_commits RoundPlanner.need=required_round
    """,
    "core.leader.commit.rounds": """
        Done=OnRoundDone Kind=RoundKind Reply=RoundReply Rounds.check_unused(lives=incarnations)
        Rounds.claim(lives=incarnations) Rounds.make_readonly(lives=incarnations)
        Rounds.on_fenced(life=incarnation) Rounds.open(lives=incarnations)
        Rounds.probe(lives=incarnations) Rounds.reshape(lives=incarnations)
        Rounds.skip_in_probes(life=incarnation) Rounds.split(lives=incarnations)
        Rounds.stop(lives=incarnations) Round.named_on=requesting_node Round.projected=on_members
        Round.wait_ms=resend_ms Round.waits_for=participants Rounds.give_way=interrupt_for_failure
        Rounds.projected_at=version_on_members Rounds.shut=make_readonly
    """,
    "core.leader.commit.site_tie_break": """
        Stranded=StrandedNodes Ties=SiteTieBreaker SiteTieBreaker.find_stranded(lives=incarnations)
        SiteTieBreaker.writer_site_node(lives=incarnations) SiteTieBreaker.note_no_tie=clear_outage
        SiteTieBreaker.note_tie=note_outage SiteTieBreaker.referee=writer_site_node
    """,
    "core.leader.deferred_fences": """
        TIMING_MS=OUTAGE_POLL_MS DeferredFences.confirm(life=incarnation)
        DeferredFences.is_unable_to_write(life=incarnation)
        DeferredFences.is_harmless=is_unable_to_write DeferredFences.on_waits=on_fence_pending
        DeferredFences.tend=reconcile
    """,
    "core.leader.joins": "MissingMembers.by_life=by_incarnation",
    "core.leader.leave_records": "LeaveRecords.tend=reconcile",
    "core.leader.reconciler": """
        Absence=core.leader.joins:MissingMembers DEGRADED_WAIT_MS=core.config:
        ENDING=core.leader.sync.runner:PAUSE_FOR_CANCEL
        FAILING=core.leader.sync.runner:PAUSE_FOR_FAILURE HAND_OVER_WAIT_MS=TRANSFER_WAIT_MS
        JOINING=core.leader.joins:JOIN_PAUSE_REASON Keeper=compat.core_term:
        RESTING=core.leader.sync.runner:PAUSE_FOR_QUIESCE
    """,
    "core.leader.site_reconciler": """
        LOOK_MS=CHECK_INTERVAL_MS SETTLE_MS=TRANSFER_DELAY_MS SiteKeeper=SiteReconciler
        SiteReconciler.tend=reconcile
    """,
    "core.leader.sync.bitmap_plan": """
        BitmapUse=BitmapPlan BitmapPlan.hands_on_bits=copies_all_slots
        BitmapPlan.notes_writes=marks_own_writes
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
        SyncJob.announcer=coordinator SyncJob.cease=abort_window SyncJob.limit=set_limits
        SyncJob.on_gone=on_node_left SyncJob.on_hold_ack=on_suspend_ack SyncJob.still=is_quiesced
        SyncJob.suspend=pause
    """,
    "core.leader.sync.phases": """
        SyncPhase.BITS=PREPARING_BITMAP SyncPhase.CLOSING=SUSPENDING_ALL SyncPhase.OVER=DONE
        SyncPhase.RELEASING=LIFTING
    """,
    "core.leader.sync.suspend_coordinator": """
        Announcer=SuspendCoordinator SuspendCoordinator.__init__(moves_alone=serial_suspend)
        SuspendCoordinator.add_node(life=incarnation)
        SuspendCoordinator.on_restarted(life=incarnation)
        SuspendCoordinator.remove_node(life=incarnation) SuspendCoordinator.ask_again=resend
        SuspendCoordinator.awaited=unconfirmed_names SuspendCoordinator.gone=remove_node
        SuspendCoordinator.joined=add_node SuspendCoordinator.key=timer_key
        SuspendCoordinator.missing=describe_unconfirmed SuspendCoordinator.release=lift
        SuspendCoordinator.release_own=lift_locally SuspendCoordinator.release_whole=lift_everywhere
        SuspendCoordinator.restarted=on_restarted SuspendCoordinator.settled=all_answered
        SuspendCoordinator.since_ms=announced_ms SuspendCoordinator.take_over=continue_from
    """,
    "core.leader.sync.unowned_schedule": """
        START_DELAY_MS=compat.core_config: UnownedSyncs.give_way=stop_for_command
    """,
    "core.leader.sync.windows": """
        IDLE_GROWTH=IDLE_GROWTH_FACTOR IDLE_TARGETS=IDLE_TARGET_FACTOR Pace=WindowPacer
        adapted=next_window_size pace_ms=min_duration_ms next_window_size(held_ms=suspended_ms)
        WindowPacer.ahead=announces_ahead WindowPacer.announced=on_announced
        WindowPacer.begins=on_copy_started WindowPacer.copied=on_copied
        WindowPacer.unhindered=idle_full_speed
    """,
    "core.leader.sync.writer_choice": """
        TURN_MS=SYNC_TIME_SLICE_MS better_writers(turn_over=time_slice_over)
    """,
    "core.leader.term": "PATROL_MS=REFRESH_INTERVAL_MS Writer=compat.core_term:",
    "core.liveness.failure_detector": """
        ASKS_MAX=core.liveness.io_lease:LEASE_REQUESTS_MAX
        CLOSED_MS=core.liveness.connections:CLEAN_CLOSE_WINDOW_MS Membership=compat.core_term:
        Peer=PeerState WRITABLE=WRITABLE_AGAIN_TEXT PeerState.absent_ms=silence_before_term_ms
        PeerState.ask=lease_request PeerState.file_digest=clusterips_digest
        PeerState.query_wait_ms=next_report_request_ms PeerState.silent_ms=silent_since_ms
        PeerState.trouble=storage_error
    """,
    "core.liveness.reservations": """
        Targets=PreemptionTargets is_outsiders_failure=compat.core_term:
        to_preempt(life=incarnation) PreemptionTargets.sources=resync_sources
    """,
    "core.local.activity": "Activity=WriteActivity",
    "core.local.block_sizes": "BlockSizes.__init__(ledger=stable_state,asks=proposer)",
    "core.local.departures": """
        FAILED_TIMER=FAILURE_RETRY_TIMER LEFT_TIMER=DEPARTURE_RETRY_TIMER
        REFUSAL_SHOWN_MS=IO_ERROR_REPORT_MS STOPS=DAEMON_STOPPING
        Departures.__init__(holds=suspensions,asks=proposer)
        Departures.__init__(still=quiesce,stay=join_epoch_in,outlives=arrays_outlive_daemon)
        Departures.propose_departure(stay=join_epoch) Departures.propose_failure(doubt=kind)
        Departures.array_kept=array_in_use Departures.assemble_asked=on_assemble_requested
        Departures.kept=kept_running Departures.may_record=may_save_leave_records
        Departures.prepares=note_prepared Departures.propose_left=propose_departure
        Departures.recorded=leave_records Departures.voter_again=on_vote_restored
    """,
    "core.local.proposer": """
        ASKS_MAX=PROPOSALS_MAX Asks=Proposer BACKLOG_MS=BACKLOG_DELAY_MS Pending=PendingProposal
        Proposer.__init__(start=start_number) PendingProposal.outcome=on_outcome
        PendingProposal.told=last_status Proposer.ask=propose_for_client
        Proposer.new_writer=on_new_writer Proposer.on_advice=on_dry_run_reply
        Proposer.own=propose_internal
    """,
    "core.local.read_lease": "ReadLeases.on_advice=on_dry_run_reply",
    "core.local.read_pinning": """
        Pins=ReadPinning ReadPinning.update(alone=without_writer) ReadPinning.tend=update
    """,
    "core.local.replica": """
        Replica.__init__(ledger=stable_state,released_hook=unblocked_hook)
        Replica.note_tombstones(gone=tombstones) digest(released=unblocked)
        Replica.answer=send_apply_ack Replica.follows=accepts_commits
        Replica.give_up=fail_blocked_writes Replica.is_gone=is_released
        Replica.kept=on_stop_cancelled Replica.leaving=on_stopping Replica.left=on_stopped
        Replica.may_release=may_unblock Replica.newest=newest_state
        Replica.on_release=on_unblock_writes Replica.released=unblocked
        Replica.take_gone=note_tombstones Replica.unknown=unknown_arrays
        Replica.unreleased=blocked_arrays
    """,
    "core.local.responder": "Responder.__init__(feeding=watchdog_deadline)",
    "core.local.suspensions": """
        Holds=Suspensions WHOLE_SECTORS=ALL_SECTORS announcement=request_serial
        pass_of=sync_serial_of Suspensions.__init__(moves_alone=serial_suspend)
        Suspensions.left=on_array_stopped Suspensions.moving=is_moving_range
        Suspensions.note=note_own_progress Suspensions.on_held=on_range_suspended
        Suspensions.on_hold=on_suspend_range Suspensions.on_state=lift_if_sync_ended
    """,
    "core.local.watchdog_deadline": """
        Feeding=WatchdogDeadline WatchdogDeadline.__init__(ledger=stable_state)
        WatchdogDeadline.prepares=note_prepared WatchdogDeadline.tend=update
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
        ArrayState.kept_slots=reserved_slots ArrayState.last_serial=last_sync_serial
        ArrayState.next_number=next_dev_number ArrayState.paused_s=paused_since_s
        ArrayState.shown_sectors=visible_sectors ArrayState.stays=last_join_epoch
        ArrayState.still=sync_blocked ArrayState.suspect=suspect_ranges
        ArrayState.unfenced=deferred_fences BitmapSlot.life=incarnation BitmapSlot.stay=join_epoch
        LeaveRecord.is_about=applies_to LeaveRecord.life=incarnation LeaveRecord.stay=join_epoch
        Member.by_bitmap=bitmap_covered Member.left_at=version_at_failure
        Member.returned_after=version_at_re_add MemberState.words=label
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
    "core.model.ranges": "coarsened=merged_to_count",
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
        GATED=GATED_EFFECTS GATED_ENDS=GATED_COMPLETIONS OF_THE_WRITER=WRITER_MESSAGES
        Node.asks=proposer Node.feeding=watchdog_deadline Node.gated=gated_in_flight
        Node.holds=suspensions Node.ledger=stable_state Node.on_advice=on_dry_run_reply
        Node.on_asked=on_change_requested Node.on_beat=on_heartbeat Node.on_held=on_range_suspended
        Node.on_hold=on_suspend_range Node.on_lines=on_clusterips_changed
        Node.on_query=on_report_request Node.pins=read_pinning
    """,
    "core.quorum.election": """
        Lost=OnStepDown SHOW_VOTERS_AFTER=SEND_VOTERS_AFTER_ATTEMPTS Won=OnElected
        Election.__init__(ledger=stable_state,lines_digest=clusterips_digest)
        Election.__init__(won=on_elected,lost=on_step_down) Election.begin_hand_over=begin_transfer
        Election.broken=ineligible_reason Election.former=last_writer
        Election.give_word=complete_transfer Election.handing_over=transfer_target
        Election.heard_ms=writer_heard_ms Election.hears_writer=follow_writer
        Election.lines_digest=clusterips_digest Election.sees_term=observe_term
        Election.stand_down=step_down Election.withheld=is_withholding_vote
    """,
    "core.quorum.reconfigure": "WitnessSetup.in_reach=keeps_quorum",
    "core.quorum.revocation": "electable=revoked_with_quorum",
    "core.quorum.stable_state": """
        Ledger=StableState genesis=initial_cluster gone_at=tombstone_version
        last_serial=released_sync_serial without_gone=without_released
        StableState.__init__(promise=hard_state,projected=on_members,lines=node_specs)
        StableState.note_on_members(stamp=version)
        StableState.on_clusterips_changed(lines=node_specs) initial_cluster(lines=node_specs)
        StableState.enter=enter_term StableState.formed=is_bootstrapped
        StableState.lines_changed=on_clusterips_changed StableState.note_projected=note_on_members
        StableState.projected=on_members StableState.projected_at=version_on_members
        StableState.promise=hard_state StableState.runners=running_incarnations
        StableState.stamp=version StableState.unfenced=with_deferred_fence
    """,
    "core.quorum.waiver": "Waiver.tend=answer_for_peer",
    "core.quorum.witness": """
        Intent=AccessContext Link=WitnessLink NEEDED_MS=LONG_LEASE_AFTER_MS
        SPARSE_HEARTBEATS=IDLE_ETCD_HEARTBEATS SPARSE_SINCE=SKIP_RENEWALS_LEVEL
        WitnessLink.fetch=reads_snapshot WitnessLink.intent=context
        WitnessLink.promised_until_ms=long_lease_until_ms
        WitnessVoter.shows_writer=shows_writer_heartbeats WitnessVoter.tend=access_if_due
    """,
    "core.rules.adoption": "IMPORTED_SLOT=MD_CLUSTER_BITS_SLOT release=release_array",
    "core.rules.arrays": """
        INVALID=INVALID_STATE_MESSAGE LAST_IS_LOST=LAST_COPY_LOST_HINT
        has_bits_of_others=is_resyncing_dead_nodes
        apply_change(runners=prepared,projected=on_members)
    """,
    "core.rules.bitmaps": "settle_bitmap=trust_bitmap",
    "core.rules.cluster.voters": "birth=bootstrap_entry",
    "core.rules.creation": "taken=name_conflict",
    "core.rules.exclusive": """
        displaced=nodes_to_stop not_exclusive=not_exclusive_refusal settle_owners=restrict_to_owners
    """,
    "core.rules.forks": "half_of=fork_half is_switch=resolves_fork",
    "core.rules.geometry": """
        NEAR=NEAR_LAYOUT_BASE SLOT_HEAD_BITS=SLOT_HEADER_BITS chunk_grain=bitmap_chunk_stride
        chunk_start=bitmap_chunk_start copy_orders=ordered_mirror_sets data_sets=mirror_sets
        end_sectors=sync_end_sectors hold_range=range_to_suspend may_look=may_scrub
        pages_needed=bitmap_pages_needed positions_of=sync_positions_of
        shown_array_sectors=visible_array_sectors unequal_from_sectors=growth_resync_start
        unequal_to_sectors=bitmap_resync_end size_limit_sectors(head_bits=header_bits)
    """,
    "core.rules.old_copies": """
        Accepted=AcceptedCopies least_stamp=min_version settle_old_copies=expire_old_copies
        accept_old_copies(stamp=version) min_version(projected=on_members)
        expire_old_copies(projected=on_members)
    """,
    "core.rules.placement": "with_node=mark_started_on without_node=mark_stopped_on",
    "core.rules.policy": """
        Policy.NEEDS_APPLIED=WAITS_FOR_APPLY Policy.NEEDS_IDLE=NEEDS_NO_SYNC
        Policy.NEEDS_SETTLED_SIZE=WAITS_FOR_GROW Policy.NEEDS_SYNC=CAUSES_SYNC
        Policy.RECORD_NOOP=COMMIT_NOOP Policy.UNTRACKED=SAFE_TO_REPEAT
    """,
    "core.rules.re_add": """
        SITES_LEVEL=SITES_FEATURE_LEVEL at_failure=with_re_add_fields
        drop_stale_marks=clear_re_add_fields is_covered=is_covered_by_bitmaps
        left_at=version_at_failure may_close_ranks=may_compact_roles
        must_close_ranks=must_compact_roles version_at_failure(projected=on_members)
    """,
    "core.rules.replacement": "inherit=promote_replacement retire=fail_replaced_member",
    "core.rules.reshape": "close_ranks=compact_roles settle_size=complete_resize",
    "core.rules.site_loss": """
        deferred_for=unfenced_devices lost_with_node=mark_site_loss settle_fence=complete_fence
        unfenced_devices(life=incarnation)
    """,
    "core.rules.site_placement": "misfit=site_conflict without_full_copy=sites_without_full_copy",
    "core.rules.snapshots": "in_the_way=snapshot_conflict settle_split=complete_split",
    "core.rules.statecheck": "AREA_SLOTS_MAX=CLUSTER_AREA_SLOTS_MAX NUMBERS_MAX=DEVICE_NUMBERS_MAX",
    "core.rules.sync.bad_sectors": """
        MARKS_MAX=MEMBER_RANGES_MAX SPAN_MAX_SECTORS=REPAIR_RANGE_MAX_SECTORS
        SUSPECT_MAX=SUSPECT_RANGES_MAX in_words=format_ranges
        is_expected_back=awaits_bad_sector_re_add look_again=retry_unreadable
        next_span=next_repair_range note=note_bad_sectors span_of=range_in_repair
        too_many=overflow_problem with_marks=with_bad_sectors
    """,
    "core.rules.sync.crash_repair": """
        after_lost_bits=after_bitmap_loss may_repair=may_start_crash_repair
        repaired_to=advance_repair after_bitmap_loss(unaware_of=unsent_failures)
    """,
    "core.rules.sync.operations": """
        begin_pass=begin_sync end_pass=end_sync end_vain_pass=end_obsolete_sync
        recover_again=rewind_recoveries stop_looking=cancel_scrub without_looking=without_scrub
    """,
    "core.rules.sync.unowned": """
        UNOWNED_LEVEL=UNOWNED_FEATURE_LEVEL as_reported=reported_state
        needs_stopped=needs_stopped_array starts_for_check=must_start_for_scrub
    """,
    "core.timing": """
        FEED_MAX_MS=FEED_INTERVAL_MAX_MS Rule=TimingRule SPREAD_MIN_MS=ELECTION_SPREAD_MIN_MS
        mends=suggest_fixes withhold_after=vote_delay_ms Timing.landed_ms=write_settle_ms
        Timing.outlast=on_any_clock Timing.shrink=shorten_for_drift
        Timing.stretch=lengthen_for_drift Timing.truly_at_least=min_true_ms
        Timing.truly_at_most=max_true_ms TimingRule.holds=is_satisfied
        TimingRule.lowers=fields_to_lower TimingRule.of_watchdog=needs_watchdog
        TimingRule.raises=fields_to_raise TimingRule.stated=describe
    """,
    "core.upgrade": """
        Upgrade.behind=nodes_below_level Upgrade.configured=configured_timing
        Upgrade.resetting=resetting_timing
    """,
    "core.view": """
        NodeView.holding_all=all_suspended NodeView.passes=syncs NodeView.released=unblocked
    """,
    "core.why": """
        PUT_RIGHT=core.leader.waits:WHEN_FIXED fencing_ends=core.leader.waits:fencing_hint
        waits_of_writer=compat.core_term:
    """,
    "daemon.checks.bundle": "Bundle=SupportBundle COMMAND_S=COMMAND_TIMEOUT_S",
    "daemon.checks.checkup": """
        Examiner=NodeChecker NodeChecker.__init__(warnings_now=live_findings)
        Configuration.file=cluster_file NodeChecker.examine=check
    """,
    "daemon.checks.host": """
        CHRONY=CHRONY_CONFIG_GLOBS SLEW_PPM=CHRONY_DEFAULT_SLEW_PPM doubts=finding_texts
    """,
    "daemon.exit_codes": "EXIT_FAULT=EXIT_INTERNAL_ERROR",
    "daemon.leave_record_writer": """
        record_departures=write_leave_records write_leave_records(members=disks,left=new_records)
    """,
    "daemon.live_config": "DaemonConfig.line=own_node",
    "daemon.mdstat": """
        DEADLINE_MS=daemon.mdstat.publisher:
        KERNEL_BYTES_MAX=daemon.mdstat.file_reader:MDSTAT_MAX_BYTES
        KERNEL_FILE=daemon.mdstat.publisher: LOOP_SHARE=daemon.mdstat.publisher:MAX_LOOP_SHARE
        MdstatCopy=daemon.mdstat.publisher: TICK_S=daemon.mdstat.publisher:REFRESH_S
        log=daemon.mdstat.publisher: rewrite=daemon.mdstat.publisher:rewrite_in_place
    """,
    "daemon.mdstat.bind_mount": """
        END_S=CHILD_TIMEOUT_S Overlay=BindMount PATIENCE_S=KEEPALIVE_TIMEOUT_S
        STALE_MAX=STALE_MOUNTS_MAX hold=run_mount_child is_over=is_mounted_over
        BindMount.clear=start_child BindMount.tend=keep_mounted
    """,
    "daemon.mdstat.file_reader": "KERNEL_BYTES_MAX=MDSTAT_MAX_BYTES",
    "daemon.mdstat.publisher": """
        MdstatCopy.__init__(gated=has_error_gates) MdstatCopy.applied=on_applied
        MdstatCopy.unreported=unreported_states
    """,
    "daemon.metrics": "start_metrics(handler=queries)",
    "daemon.node_verbs": """
        CALL_S=CALL_TIMEOUT_S CHECKUP_S=CHECKUP_TIMEOUT_S COUNTERS_S=COUNTERS_TIMEOUT_S
        FILE_S=FILE_TIMEOUT_S NodeVerbs.__init__(examiner=checker)
    """,
    "daemon.peers": """
        LOOK_S=DEPARTURE_POLL_S cut_off=renamed_or_moved line_of=peer_spec lines_of=peer_specs
        still_needed=active_node_names Peers.__init__(met=on_peer_up) Peers.amend=update_hello
        Peers.change=reload Peers.refused_by=rejected_by Peers.with_mesh=add_mesh_status
    """,
    "daemon.provision.host": "CONNECT_LIMIT_S=CONNECT_TIMEOUT_S",
    "daemon.provision.system": "COMMAND_LIMIT_S=COMMAND_TIMEOUT_S",
    "daemon.resources": """
        DESCRIPTORS=DESCRIPTOR_LIMIT PRIORITY=REALTIME_PRIORITY in_background=lower_priority
        take_resources=tune_process
    """,
    "daemon.revocation": """
        TRANSFER_S=TRANSFER_TIMEOUT_S UNBIND_S=VOTE_REMOVAL_TIMEOUT_S
        Revocations.unfenced_names(runners=running_nodes) Revocations.connected=on_connected
        Revocations.listed_names=unfenced_names Revocations.make_safe=wait_until_safe
    """,
    "daemon.sandbox": """
        NEXT_STEPS=daemon.sandbox.supervisor: POLL_S=daemon.sandbox.supervisor:
        PR_SET_PDEATHSIG=daemon.sandbox.supervisor: RESTART_DELAY_S=daemon.sandbox.supervisor:
        SITE_STEPS=daemon.sandbox.supervisor: START_TIMEOUT_S=daemon.sandbox.supervisor:
        STOP_SIGNALS=daemon.sandbox.supervisor: STOP_TIMEOUT_S=daemon.sandbox.supervisor:
        run_sandbox=daemon.sandbox.supervisor:
    """,
    "daemon.sandbox.sites": "Box=SiteStorage SiteStorage.follow_switch=apply_power_state",
    "daemon.sdnotify": "SystemdNotifier.tell=notify",
    "daemon.service": """
        CLOSE_DEADLINE_S=daemon.startup: CONTROL_SOCKET=daemon.frontend:
        PROTOCOL_VERSIONS=daemon.startup: Place=daemon.live_config:DaemonConfig
        SECTORS_PER_KIB=daemon.live_config: Service.__init__(place=config)
        Service.ask_stop=request_stop Service.hang_up=request_reload
    """,
    "daemon.sites": "report_member_sites(members=disks)",
    "devnames": "NUMBERS=FIRST_NAMED_MINOR plain_name=array_name_of",
    "errors": """
        IF_MEANT=core.model.refusal_texts:FORCE_HINT
        IF_OVERWRITTEN=core.model.refusal_texts:OVERWRITE_HINT
    """,
    "fence.agent": """
        END_S=KILL_TIMEOUT_S LIVES_MAX=INCARNATIONS_MAX PAUSE_MAX_MS=BACKOFF_MAX_MS
        PAUSE_MIN_MS=BACKOFF_MIN_MS QUIET_MS=SETTLE_AFTER_ANSWER_MS
        RESTART_MS=fence.provider:RESTART_GRACE_MS RUNS=TIMEOUTS_PER_ATTEMPT
        STATUS_OFF=fence.monitor: AgentFence.__init__(inspect=read_agent_metadata)
    """,
    "fence.agent_metadata": """
        MARGIN_MS=DEADLINE_MARGIN_MS Metadata=AgentMetadata READ_DEADLINE_S=METADATA_TIMEOUT_S
        TIMEOUTS_S=DEFAULT_TIMEOUTS_S AgentMetadata.refusal=why_unusable
        AgentMetadata.timeouts_ms=total_timeout_ms
    """,
    "fence.build": """
        absent=host_fencing_problems described=describe_fencing providers=build_providers
    """,
    "fence.chain": """
        MANUAL=MANUAL_FENCE_HINT FenceChain.fence(ask=request) FenceChain.use=set_providers
    """,
    "fence.checks": "SECRET=SECRET_OPTION_PATTERN",
    "fence.host_probe": "ANSWER_S=CONNECT_TIMEOUT_S",
    "fence.monitor": """
        RECHECK_MS=RECHECK_OFF_MS RETRY_MS=RETRY_FAILED_MS AgentMonitor.distrusts(ask=request)
    """,
    "fence.passive": """
        by_reboot=confirm_by_reboot by_watchdog=confirm_by_watchdog confirm_by_reboot(ask=request)
        confirm_by_watchdog(ask=request)
    """,
    "fence.power": "POWER=POWER_STATES power_of=query_power_state",
    "fence.pr_commands": """
        ATTEMPTS=fence.pr_status: CONFLICT=CONFLICT_STATUSES ONE_KEY=ONE_KEY_ARGUMENT
        TWO_KEYS=TWO_KEY_ARGUMENT UNSUPPORTED=UNSUPPORTED_TEXT Lun.instance=instance_id
        Lun.is_locked=is_locked_out
    """,
    "fence.pr_status": """
        DATA_BYTES=RESPONSE_BYTES SG_STATUSES=SG_STATUS_INDEXES Status=ReservationStatus
        ReservationStatus.shared=all_registrants
    """,
    "fence.process": """
        LIVES_MAX=INCARNATIONS_MAX alone=is_only_daemon look=confirm_by_lock
        ProcessLock.acquire(life=incarnation) confirm_by_lock(life=incarnation)
        ProcessLock.hold=acquire
    """,
    "fence.program": """
        Outcome=RunResult TERM_S=KILL_WAIT_S TOLD_MAX=QUOTED_CHARS_MAX run_bounded(given=stdin)
        RunResult.told=summary
    """,
    "fence.provider": """
        Observer=FenceObserver RESTART_MS=RESTART_GRACE_MS Waits=NotConfirmed
        reprieve=reason_to_postpone reason_to_postpone(ask=request) Confirmed.how=evidence
        FenceObserver.ran=command_finished FenceObserver.started=action_started
    """,
    "fence.registrations": """
        LOCKOUT_CHECK_S=PREEMPT_CHECK_TIMEOUT_S
        Registrations.__init__(marks=marker_dir,admitted=knows_writer)
        Registrations.__init__(in_use=members_in_use,lun=make_lun) Registrations.covers=is_listed
        Registrations.is_locked=is_locked_out Registrations.lockout=preempted_member
        Registrations.reserved_ms=reserved_since_ms
    """,
    "fence.reservation": """
        COMMANDS_MAX=COMMANDS_PER_ATTEMPT ReservationFence.__init__(find=find_path)
        Preemption.left_ms=settle_left_ms
    """,
    "fence.stall": """
        O2CB_BEAT_MS=O2CB_HEARTBEAT_MS SANLOCK_STALL_MS=SANLOCK_STALL_MS_PER_S
        SWITCH_MS=POWER_OFF_MS TAKEOVER_MS=RESUME_AFTER_FENCE_MS stalls_ms=stall_ms_by_provider
    """,
    "fence.watchdog": """
        Device=WatchdogPort INFO=WATCHDOG_INFO TIMEOUT=TIMEOUT_ARGUMENT
        watchdog_of=configured_watchdog NoWatchdog.harmless=may_disarm Watchdog.harmless=may_disarm
    """,
    "files": "PATIENCE_S=READ_TIMEOUT_S",
    "formatting": "utc=format_utc",
    "handlers.continue_without": """
        Survivor=ContinueWithoutRequest ContinueWithoutRequest.waiver=waive_peer
    """,
    "handlers.error_gate_waits": "gate_waits=error_gate_waits",
    "handlers.fence_ack": """
        DEADLINE_S=CONFIRM_TIMEOUT_S REPEAT_S=RESEND_INTERVAL_S dead_nodes=nodes_to_confirm
        confirm_fencing(word=node_name,look=get_view) nodes_to_confirm(word=node_name)
    """,
    "handlers.fence_drill": "CALL_S=CALL_TIMEOUT_S Drill=FenceDrill",
    "handlers.fork_monitor": "ForkMonitor.__init__(forks=detector)",
    "handlers.shutdown": "Shutdown.__init__(inquiry=exchange)",
    "hostfiles": "SHARE=SHARE_DIR",
    "md.aio": """
        Contexts=ContextPool ContextPool.give_back=release ContextPool.take=acquire
        Transfer.writes=is_write
    """,
    "md.buffers": "aligned=as_aligned",
    "md.driver": """
        GateCheck=write_gate: Identity=DiskIdentity UNREADABLE_SLOT=UNREADABLE_SLOT_WARNING
        DriverEvents.member_failed(doubt=kind) MdDriver.set_size(shown_sectors=visible_sectors)
        ArrayStatus.bitmap=has_bitmap ArrayStatus.shown_sectors=visible_sectors
        ArrayStatus.shut=read_only
    """,
    "md.embedded": """
        DRAIN_S=md.embedded.driver:STOP_DRAIN_S EmbeddedDriver=md.embedded.driver:
        TELL_S=md.embedded.driver:SLOW_STOP_WARNING_S
    """,
    "md.embedded.array": """
        EmbeddedArray.set_size(shown_sectors=visible_sectors)
        ArraySettings.clear_after_s=bitmap_clear_s ArraySettings.report=report_failure
        EmbeddedArray.avoided=avoided_members EmbeddedArray.check=check_member
        EmbeddedArray.choose=choose_source EmbeddedArray.finished_everywhere=all_writes_complete
        EmbeddedArray.pinned=reads_pinned EmbeddedArray.reads_until_ms=read_lease_end_ms
        EmbeddedArray.shown_sectors=visible_sectors EmbeddedArray.shut=admin_read_only
        EmbeddedArray.spectated=is_spectator
    """,
    "md.embedded.bad_sectors": """
        BadSectors.read_failed=note_read_error BadSectors.written=note_write
    """,
    "md.embedded.bitmap": """
        SlotBitmap.any_needed=needs_sync SlotBitmap.begin=begin_write SlotBitmap.copied=mark_synced
        SlotBitmap.cover=resize SlotBitmap.end=end_write SlotBitmap.need=mark_for_sync
        SlotBitmap.need_all=mark_dirty_for_sync SlotBitmap.needed=extents_to_sync
        SlotBitmap.reaches=can_cover SlotBitmap.replaced=with_chunk_size
    """,
    "md.embedded.driver": """
        DRAIN_S=STOP_DRAIN_S TELL_S=SLOW_STOP_WARNING_S
        EmbeddedDriver.__init__(faults=injector,alone=is_only_daemon)
        EmbeddedDriver.set_size(shown_sectors=visible_sectors)
    """,
    "md.embedded.members": """
        Attached=AttachedMember MemberSet.__init__(writes=writes,report=report_failure)
        AttachedMember.at=sector_of AttachedMember.bad=bad_ranges
        AttachedMember.reported=failure_reported MemberSet.attached=get
        MemberSet.close_ranks=compact_roles MemberSet.drop=detach MemberSet.failed=note_error
        MemberSet.incomplete=has_vacant_role MemberSet.of_role=in_role MemberSet.put=attach
        MemberSet.take_in=mark_in_sync MemberSet.tried=await_access
        MemberSet.writes_returned=wait_for_writes
    """,
    "md.embedded.sync": """
        BY_BITMAP=BITMAP_KINDS DEPTH=PARALLEL_BATCHES STRETCH_SECTORS=BATCH_SECTORS Sync=SyncCopier
        SyncCopier.by_bitmap=uses_bitmap SyncCopier.limit=copy_up_to
    """,
    "md.embedded.writes": """
        Ticket=AdmittedWrite Writes=WriteTracker WriteTracker.finish(ticket=write)
        WriteTracker.wait_until_unblocked(ticket=write) AdmittedWrite.held=blocked
        WriteTracker.all_held=all_suspended WriteTracker.changed=wake_waiters
        WriteTracker.count=admitted_count WriteTracker.enter=admit
        WriteTracker.finished=wait_until_finished WriteTracker.leave=finish
        WriteTracker.meets=overlaps_in_flight WriteTracker.pending=failure_pending
        WriteTracker.released=wait_until_unblocked WriteTracker.starting=awaiting_activation
    """,
    "md.error_gate_driver": "GATES_LEVEL=ERROR_GATES_LEVEL GatedDriver=ErrorGateDriver",
    "md.faults": """
        Faults=FaultInjector Freeze=compat.unused: FaultInjector.before=add_hook
        FaultInjector.disappear=simulate_removal FaultInjector.lift=remove_rule
        FaultInjector.visit=run_rules Rule.times=times_left
    """,
    "md.io_queue": """
        LateError=RequestTimeoutError THREADS=THREADS_MAX IoQueue.give_up=shut_down
        IoQueue.returned=wait_for_requests IoRequest.copies=is_sync_write IoRequest.late=late_result
        IoRequest.since_s=started_s IoRequest.writes=is_write
        RequestTimeoutError.landed=final_result
    """,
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
        SPEED_KIB=UNTHROTTLED_SPEED_KIB STOPPING_S=STOP_STALL_S
        KernelArray.set_read_only(patience_s=timeout_s) KernelArray.stop(patience_s=timeout_s)
        KernelArray.blocked=blocked_writes KernelArray.cut_off=fail_all_io
        KernelArray.let_go=close_device KernelArray.prepare_syncs=unthrottle_syncs
        KernelArray.record=takeover KernelArray.settle=quiesce KernelArray.settled=quiesced
        KernelArray.stays_broken=stays_broken_until_reboot +kernel_array
    """,
    "md.kernel.array_watcher": """
        LOOK_MS=md.kernel.poll_thread:POLL_MS Report=FailureCallback Watch=ArrayWatcher
        ArrayWatcher.__init__(sentinel=thread) ArrayWatcher.look=report_failures
    """,
    "md.kernel.device.array_device": """
        Attached=md.kernel.device.attached_member:AttachedMember DEVICES_S=DISK_TIMEOUT_S
        FIRST_ASKS=WRITE_BLOCKING_STATES GIVE_UP_S=MD_TIMEOUT_S
        KernelState=md.kernel.array:KernelArray OLD_MD=OLD_MD_SERIES SILENT_S=UNRESPONSIVE_S
        TRY_S=POLL_S status_of=md.kernel.device.attached_member:
        ArrayDevice.wait_until(patience_s=timeout_s) run_in_thread(meanwhile=poll)
        ArrayDevice.holders=holder_count ArrayDevice.is_old_md=is_linux_6_1
        ArrayDevice.shown_sectors=visible_sectors ArrayDevice.shut=rejects_writes
        ArrayDevice.thread=raid_thread ArrayDevice.until=wait_until
    """,
    "md.kernel.device.attached_member": """
        Attached=AttachedMember flush=flush_disk
        AttachedMember.set_flag(word=written_as,shown=shown_as) flush_disk(only=only_errnos)
        AttachedMember.changes=transition_count AttachedMember.changing=in_transition
        AttachedMember.good=committed_in_sync AttachedMember.in_outage=has_path_outage
        AttachedMember.number=disk_number AttachedMember.owes_io=has_outstanding_io
        AttachedMember.phase=gate_phase AttachedMember.rescued=rescued_ranges
        AttachedMember.set_changing=set_in_transition AttachedMember.standing_in=blocked_for_other
        AttachedMember.unblocks=unblock_count
    """,
    "md.kernel.device.block_size": "start_readonly(later=deferred_paths)",
    "md.kernel.device.link": "NameLink.is_contested=has_conflict",
    "md.kernel.device.member_table": """
        MemberTable.failure_due=on_member_failing
        MemberTable.has_reason_to_wait=waits_for_disk_or_failure
        MemberTable.held_by_failure=pending_failure MemberTable.just_failed=failed_since_unblock
        MemberTable.members_changed=on_members_changed
        MemberTable.outgoing=failed_with_blocked_writes MemberTable.refused_by=pending_failure_of
        MemberTable.retry=retry_while_busy MemberTable.strangers=unknown_devices
        MemberTable.vacant=vacant_roles MemberTable.waits_at_gate=io_waits_at_gate
        MemberTable.why_not_change=why_members_cannot_change
    """,
    "md.kernel.device.takeover_file": """
        NOTES_BYTES_MAX=FILE_BYTES_MAX Notes=TakeoverFile read_notes=read_takeover_file
        write_notes=write_takeover_file TakeoverFile.copies_all=full_sync
        TakeoverFile.just_failed=failed_since_unblock TakeoverFile.standing_in=blocked_for_other
    """,
    "md.kernel.device.takeover_state": """
        Record=TakeoverState TakeoverState.__init__(_noting=_write_lock)
        TakeoverState.copies_all=full_sync TakeoverState.resynced=mark_resynced
        TakeoverState.set_copies_all=set_full_sync
    """,
    "md.kernel.driver": """
        ADD_GATE_MS=REATTACH_DEADLINE_MS CALLS_MAX=THREADS_PER_ARRAY LOOK_S=POLL_S
        STOP_AGAIN_MAX_S=STOP_RETRY_MAX_S STOP_AGAIN_S=STOP_RETRY_S
        SYNC_DEADLINE_MS=SYNC_STEP_DEADLINE_MS
        KernelDriver.__init__(hold_deadline_ms=suspend_deadline_ms,notes_dir=takeover_dir)
        KernelDriver.set_size(shown_sectors=visible_sectors)
    """,
    "md.kernel.error_gates.device": """
        BLOCKING_S=SUSPEND_SETTLE_S REMOVE_S=REMOVE_WAIT_S GateDevice.arm=load_table
        GateDevice.drop_parked=fail_parked_io GateDevice.grow=reload
        GateDevice.is_outgrown=is_smaller_than_disk
    """,
    "md.kernel.error_gates.gates": """
        Gate=ErrorGate Gates=ErrorGates answers=is_reachable ErrorGate.__init__(at=applied_position)
        ErrorGate.check=check_paths ErrorGate.end=stop_managing ErrorGate.failure=state
        ErrorGate.grow=reload ErrorGate.is_last=is_last_copy ErrorGate.on_due=on_member_failing
        ErrorGate.refused=proposal_refused ErrorGate.reports=report_count ErrorGate.tend=wake_thread
        ErrorGate.trip=begin_outage ErrorGate.withdraw=stop_reporting_failure
    """,
    "md.kernel.error_gates.state": """
        Event=GateEvent INHERITED_AS=INHERITED_PHASES MemberFailure=GateState
        PASSING_MS=PASS_ERRORS_WINDOW_MS Phase=GatePhase Position=GatePosition
        GateEvent.DROPPED_EVERYWHERE=FAULTY_ON_ALL_NODES GatePhase.PASSING=PASSING_ERRORS
        GatePosition.PASS=PASS_ERRORS GateState.after_probe=event_after_probe
        GateState.entered_ms=phase_start_ms GateState.is_due=should_propose_failure
        GateState.on=apply GateState.outage_ms=outage_start_ms
        GateState.passing_until_ms=pass_errors_until_ms GateState.refused=proposal_refused
        GateState.reported=failure_reported Reachability.first_ms=answering_since_ms
        Reachability.last_ms=last_probe_ms Reachability.lasted=has_answered_for
    """,
    "md.kernel.linux.dm": "DmStatus.words=fields",
    "md.kernel.linux.ioctl": """
        ArrayInfo=compat.md_ioctl: DISK_ACTIVE=compat.md_ioctl: DISK_FAULTY=compat.md_ioctl:
        DISK_REMOVED=compat.md_ioctl: DISK_SYNC=compat.md_ioctl: DiskInfo=compat.md_ioctl:
        GET_ARRAY_INFO=compat.md_ioctl: GET_DISK_INFO=compat.md_ioctl: RAID_VERSION=compat.md_ioctl:
        RESTART_ARRAY_RW=compat.md_ioctl: STOP_ARRAY=compat.md_ioctl: STOP_ARRAY_RO=compat.md_ioctl:
        +md_ioctl
    """,
    "md.kernel.linux.openers": "Opener.lasting=is_persistent",
    "md.kernel.linux.page_cache": "DROP_MS=DROP_DEADLINE_MS PageCaches.applied=drop_if_due",
    "md.kernel.linux.sysfs": """
        AttributeFault=SysfsError ArrayDir.is_accessed=has_io_in_flight
        MemberDir.answered=completed_requests MemberDir.block=block_dir
        MemberDir.count_accesses=enable_iostats MemberDir.is_counted=has_iostats
        MemberDir.sectors_moved=sectors_transferred
        MemberDir.unacknowledged=unacknowledged_bad_blocks
    """,
    "md.kernel.parts.admission": """
        Admission=WriteAdmission PendingError=WritesBlockedError
        WriteAdmission.activated=writes_allowed
        WriteAdmission.answer_while_suspended=end_write_pending_while_suspended
        WriteAdmission.answer_write_pending=end_write_pending
        WriteAdmission.answering=activation_lock WriteAdmission.record=takeover
        WriteAdmission.refuse_if_pending=raise_if_writes_blocked
        WriteAdmission.releasing=early_release_lock
    """,
    "md.kernel.parts.bad_blocks": """
        BadBlocks.any=has_bad_blocks BadBlocks.avoid=add_to_all_members
        BadBlocks.excuse_sync_errors=clear_sync_read_errors BadBlocks.mark=add_to_member
        BadBlocks.outdated=members_with_stale_entries BadBlocks.rewritten=overwritten_unreadable
        BadBlocks.suspected=repair_pending BadBlocks.window=sync_window
    """,
    "md.kernel.parts.bitmap": """
        Bitmap.configure(has_head=has_header) Bitmap.mark_what_md_copies=mark_chunks_md_will_copy
        Bitmap.record=takeover Bitmap.use=set_slot
    """,
    "md.kernel.parts.blocked_writes": """
        EXTENTS_SHOWN=EXTENTS_PER_PAGE REFUSED_S=REPORT_AGAIN_S
        BlockedWrites.__init__(_waits=_md_wait_count,_may_go=_unblockable_members)
        BlockedWrites.add_failed=add_unblockable BlockedWrites.complete=copy_missed_writes
        BlockedWrites.release=unblock BlockedWrites.release_last_copy=unblock_last_copy
    """,
    "md.kernel.parts.freezer": """
        Freezer.__init__(_thawing=_refreeze_lock) Freezer.blocked=blocked_writes
        Freezer.claim_sync=suspend_refreeze Freezer.thawed_by_md=expecting_unfreeze
    """,
    "md.kernel.parts.local_slot": """
        AGE_S=BIT_CLEAR_DELAY_S OwnSlot=LocalBitmapSlot TEXT_BYTES_MAX=SYSFS_WRITE_BYTES_MAX
        LocalBitmapSlot.__init__(has_head=has_header) LocalBitmapSlot.copied=mark_copied
        LocalBitmapSlot.equalize=write_union_to_members LocalBitmapSlot.lay_out=convert_on_member
        LocalBitmapSlot.merge_own=resync_own_bits LocalBitmapSlot.needed_in=ranges_to_copy
        LocalBitmapSlot.needed_sectors=sectors_to_copy LocalBitmapSlot.next_needed=next_to_copy
        LocalBitmapSlot.next_set=next_dirty_sector LocalBitmapSlot.reaches=covers_size
        LocalBitmapSlot.take_from=merge_from_member LocalBitmapSlot.tell_needed=restore_resync_bits
    """,
    "md.kernel.parts.member_failures": """
        Failures=MemberFailures STUCK_S=GATE_RELEASE_DELAY_S
        MemberFailures.stop_waiting_for(free=applied_everywhere)
        MemberFailures.release_awaited_gates(free=applied_everywhere)
        MemberFailures.blocked=blocked_writes MemberFailures.committed=close_gates_of_dropped
        MemberFailures.hasten=stop_waiting_for MemberFailures.record=takeover
        MemberFailures.report=report_io_error
    """,
    "md.kernel.parts.read_only": "fail_member(array=md) set_faulty(array=md,place=member_dir)",
    "md.kernel.parts.read_policy": """
        ReadPolicy.avoided=avoided_members ReadPolicy.balance=clear_resync_start
        ReadPolicy.balanced=resync_start_cleared ReadPolicy.guard_reads=set_read_error_policy
    """,
    "md.kernel.parts.roles": """
        BAD_BLOCKS_MAX=md.kernel.parts.member_failures: KernelMembers=md.kernel.array:KernelArray
        Roles=MemberRoles MemberRoles.change_role=set_recovery_start
        MemberRoles.marking=setting_bits MemberRoles.protect_spares=prevent_auto_recovery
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
        REFUSED_S=md.kernel.parts.blocked_writes:REPORT_AGAIN_S moves=sysfs_writes_for_move
        SuspendedRanges.__init__(_wholes=_suspend_all_count,_suspending=_move_lock)
        SuspendedRanges.suspend(patience_s=timeout_s) SuspendedRanges.all_held=suspend_all_requested
        SuspendedRanges.blocked=blocked_writes SuspendedRanges.drained=suspended_if_md_drains
        SuspendedRanges.held_sectors=requested_sectors
        SuspendedRanges.suspend_unless_pending=suspend_unless_blocked
    """,
    "md.kernel.parts.userspace_copy": """
        RefusedError=MemberIoError complete=copy_missed_writes copy=compat.unused:
        refused_ranges=failed_write_ranges copy_missed_writes(array=table)
        copy_range(listed=known_unreadable,array=table)
    """,
    "md.kernel.poll_thread": "LOOK_MS=POLL_MS MD_MESSAGE=MD_LOG_PREFIX Sentinel=PollThread",
    "md.kernel.selftest": """
        Bench=TrialArray Hung=HungOutcome LOOK_S=OBSERVE_S MisbehavesError=UnexpectedBehaviourError
        PATIENCE_S=TIMEOUT_S external_metadata=writes_no_superblock
        holds_hold=suspended_range_blocks_writes marked_is_copied=marked_chunks_are_copied
        release=resolve_failures writes_no_superblock(bench=array) failed_writes_wait(bench=array)
        frozen_stays_frozen(bench=array) gate_holds_errors(bench=array)
        marked_chunks_are_copied(bench=trial_array) suspended_range_blocks_writes(bench=trial_array)
        TrialArray.data=read_data TrialArray.hold=suspend TrialArray.mark_all=set_all_bits
        TrialArray.put=write_data TrialArray.second=second_member TrialArray.writes=start_writes
    """,
    "md.kernel.selftest_fixtures": """
        SECTOR=metadata.superblock: SLOT_SECTORS=SLOT_OFFSET_SECTORS TOOL_LIMIT_S=TOOL_TIMEOUT_S
        Writes=ParallelWrites have=is_installed tool=run_tool run_tool(given=stdin)
        Fault.reads_ms=read_delay_ms Fault.writes_ms=write_delay_ms TrialDisks.get=read_image
        TrialDisks.put=write_image TrialDisks.set=set_faults
    """,
    "md.kernel.sync": """
        CHECK_S=FAILURE_CHECK_S LAST_PIECE_SECTORS=REPLACE_TAIL_SECTORS LOOK_MS=POLL_MIN_MS
        KernelSync.limit=copy_up_to
    """,
    "md.member_io": """
        CLOSE_S=CLOSE_TIMEOUT_S LateError=md.io_queue:RequestTimeoutError LateWrites=TimedOutWrites
        SECTOR_BYTES=SECTOR THREADS=md.io_queue:THREADS_MAX aligned=md.buffers:as_aligned
        aligned_buffer=md.buffers: IoSettings.alone=is_only_daemon IoSettings.late=timed_out_writes
        MemberIo.copies_returned=wait_for_sync_writes MemberIo.give_up=shut_down
        MemberIo.refuse_if_late=check_no_timed_out_writes MemberIo.writes_returned=wait_for_writes
        +member_io
    """,
    "md.nbd": "NbdLimits=md.nbd.server: NbdServer=md.nbd.server: NbdServerError=md.nbd.server:",
    "md.nbd.protocol": """
        EXPORT_INFO_BYTES=compat.nbd_codec: GREETING_BYTES=compat.nbd_codec:
        OPTION_REPLY_HEADER_BYTES=compat.nbd_codec: OptionReplyHeader=compat.nbd_codec:
        REPLY_BYTES=compat.nbd_codec: Reply=compat.nbd_codec: decode_export=compat.nbd_codec:
        decode_greeting=compat.nbd_codec: decode_option_reply=compat.nbd_codec:
        decode_reply=compat.nbd_codec: encode_client_flags=compat.nbd_codec:
        encode_option=compat.nbd_codec: error_of=nbd_error_of
    """,
    "md.nbd.socket": "StreamSocket.take=take_buffered",
    "md.open": """
        Md=OpenedDriver open_md=open_driver may_lose_bits(life=incarnation)
        open_driver(alone=is_only_daemon) OpenedDriver.gated=has_error_gates
    """,
    "md.plan": """
        Bitmap=SetBitmapStep RaidDisks=SetRaidDisksStep ReadOnly=SetReadOnlyStep Size=ResizeStep
        TakeIn=MarkInSync Unreadable=SetUnreadableStep UnseenFailureError=UncommittedFailureError
        carry_out=run_steps ResizeStep.shown_sectors=visible_sectors
    """,
    "md.raid": """
        RAID10_NEAR2=metadata.layout: Geometry.array_range=range_to_suspend
        Geometry.copy_range=range_to_copy Geometry.groups=mirror_sets
    """,
    "md.salvage": "SECTOR_BYTES=SECTOR Salvage=SalvageResult",
    "members": """
        Look=members.discovery.device_scan:DeviceScan Members=members.members:MemberDisks
        MembersError=members.errors: NewerFoundError=members.errors:NewerCommitError
        Proved=members.members:VerifyResult Registry=members.discovery.registry:DeviceRegistry
        WrongDeviceError=members.errors:
    """,
    "members.adoption": """
        Plain=PlainMember adoption=plan_adoption newer_unnamed=check_for_newer_member
        read_plain=read_plain_member check_for_newer_member(looks=scans)
        PlainMember.beside=extra_metadata PlainMember.has_node_bits=has_md_cluster_bits
    """,
    "members.area": """
        Check=GateCheck ENTRY_CODEC=members.records: Memo=AreaCache Writing=CommitWrite
        check_writing=check_commit_write own_block=skip_write_gate payload_of=encode_ring_payload
        check_commit_write(writing=write) node_table(writing=write) release_member(writing=write)
        write_member(writing=write,memo=cache,held=locked) AreaCache.nonce=has_nonce
        AreaCache.ring_next=next_ring_index AreaCache.said=last_contents
        AreaCache.spare=duplicate_index CommitWrite.projected=version_on_members
    """,
    "members.claims": """
        Check=GateCheck Marked=ClaimedDisk mark=claim_disk objection=claim_problem unmark=undo_claim
        claim_problem(looks=scans) undo_claim(marked=disk) ClaimedDisk.before=original_block
        ClaimedDisk.hold=lock
    """,
    "members.discovery.device_scan": """
        Hold=ExclusiveLock Identity=DiskIdentity Look=DeviceScan candidates=candidate_paths
        hold=lock_exclusive look=scan_device DeviceScan.everywhere=stable_path
        DeviceScan.foreign=foreign_data DeviceScan.in_md=md_problem DeviceScan.left_by=member_ids
        DeviceScan.overwritten=overwritten_member DeviceScan.plain=plain_md_problem
        DeviceScan.stamp=version DeviceScan.tail_signature_bytes=tail_signature_offset
        DeviceScan.taken_for=claimed_device DeviceScan.torn=torn_superblock_device
        DeviceScan.used_since=changed_since_nonce DeviceScan.witness=witness_id
    """,
    "members.discovery.disks": """
        is_covered=is_hidden_by_device_mapper is_path_of=is_multipath_path listed=list_partitions
        name_everywhere=stable_name
    """,
    "members.discovery.path_cache": """
        PLACES=PATH_CACHE_FILE load_places=load_path_cache save_places=save_path_cache
        save_path_cache(places=paths)
    """,
    "members.discovery.registry": """
        LOOKS_AT_ONCE=PARALLEL_SCANS Owned=ClusterMember Registry=DeviceRegistry
        DeviceRegistry.__init__(look_deadline_ms=scan_deadline_ms,places=path_cache)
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
        Forks=ForkDetector how_to_resolve=resolve_fork_hint forked_commit(member=device)
        ForkedMember.seen=scan
    """,
    "members.leave_records": """
        LeaveRecordStore.read(life=incarnation) read_record(life=incarnation)
    """,
    "members.members": """
        MARKED_OPS_MAX=PENDING_CLAIMS_MAX Members=MemberDisks ONE_NAME=STABLE_PATH_ADVICE
        Proved=VerifyResult Written=WriteResults
        MemberDisks.__init__(places=path_cache,alone=is_only_daemon)
        MemberDisks.write_superblocks(projected=on_members) MemberDisks.too_small=size_problem
    """,
    "members.nonce_format": """
        new_value=new_nonce_value plain_problem=plain_md_problem was_used_since=changed_since_nonce
        Nonce.is_of=matches
    """,
    "members.records": "last_commit(member=device)",
    "members.sector_backups": "OverwrittenSectors=SectorBackups",
    "members.superblocks": """
        project=build_superblock uuid_of=require_uuid build_superblock(stamp=version,owned=guarded)
    """,
    "members.survivor": "mark=write_survivor_mark shows_newer=has_newer_commit",
    "members.verification": """
        Standing=VerifiedMember prove=verify_member refuse_newer=refuse_newer_format
        VerifiedMember.guarded=is_cluster_member VerifiedMember.plain=plain_md_problem
    """,
    "members.wiping": """
        wipe_behind_area=wipe_after_cluster_area wiped_start=zeroed_start_with_superblock
        wipe_after_cluster_area(standing=proof)
    """,
    "mesh.dial": """
        ABORTS_MIN=ABORTED_HANDSHAKES_MIN Dial=OutgoingConnection EAGER_S=FAST_RECONNECT_S
        Host=MeshCallbacks
    """,
    "mesh.handshake": "FAILED=FAILURE_EVENTS aborted=explain_aborts explain=explain_failure",
    "mesh.hello": "compare=find_mismatch Hello.formed=cluster_uuid",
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
        HEAD_BYTES=FRAME_TYPE_BYTES Limits=MeshLimits PATH_PINGS=SILENT_PINGS_MAX
        endpoint=compat.unused: MeshLimits.answer_ms=link_failover_ms
        MeshLimits.path_ms=link_timeout_ms
    """,
    "mesh.pump": """
        Owner=PumpHandler Pump=SocketPump TURN_MAX=BATCH_MAX SocketPump.__init__(owner=handler)
        SocketPump.poke=check_after_send
    """,
    "mesh.refusals": """
        REMEMBERED_MAX=LOGGED_KEYS_MAX Reason=RefusalReason Refusal=MeshRefusal Refusals=RefusalLog
        MeshRefusal.ends=cure MeshRefusal.theirs=peer_reason RefusalLog.note=record
        RefusalReason.FORMED=SEPARATE_CLUSTERS
    """,
    "mesh.resolve": "numeric=canonical_ip own_address=listen_address",
    "mesh.roster": """
        Address=mesh.tcp:Endpoint Line=PeerSpec REFUSAL_S=REFUSAL_SHOWN_S
        unknown_key=unknown_key_refusal Peer.__init__(line=spec)
        Peer.links_in_send_order(answer_ms=failover_ms) Link.kick=redial_now
        Link.note_answered=clear_refused Link.note_refused=record_refusal
        Link.note_state=update_state Link.silent_ticks=unanswered_pings Peer.heard=prefer_link
        Peer.hosts=ips_by_host Peer.in_turn=links_in_send_order Peer.is_at=has_address
        Peer.line=spec Peer.live=first_session Peer.unresolved=host_names
        Roster.duplicate=check_duplicate Roster.learn=record_uuid Roster.me=own_greeting
        Roster.outdated=has_outdated_keys Roster.owner=committed_name
        Roster.readmit=recheck_admission SessionKeys.listed=are_listed
    """,
    "mesh.rtt": "SINCE_VERSION=PING_SINCE_VERSION",
    "mesh.tcp": """
        End=Endpoint NO_END=NO_ENDPOINT absent_of=missing_address_warnings ends_of=endpoints_of
        is_here=is_local_address listen_early=listen_freebind shown=format_endpoint
    """,
    "metadata.bitmap": """
        HEAD_BYTES=BITMAP_HEADER_BYTES PAGE_CHUNK_MAX_SECTORS=compat.unused: are_set=all_set
        chunks_of=chunks_covering
    """,
    "metadata.bitmap_slot": """
        MARK=HEADER_MARKER bits_of=strip_header has_head=has_header head=encode_slot_header
        laid_out=conversion_writes conversion_writes(wanted_head=wanted_header)
    """,
    "metadata.checks": """
        area_agrees=check_area_matches bounds=check_bounds internal_bitmap=check_internal_bitmap
        node_table=check_node_table overlaps=check_overlaps check_overlaps(places=sorted_regions)
        regions(bitmap_head=bitmap_header) Region.what=name
    """,
    "metadata.cluster_area": """
        Header=AreaHeader blank_area=new_area_writes decode_header(where=location)
        AreaHeader.copy=copy_index AreaHeader.covered_sectors=bitmap_covered_sectors
    """,
    "metadata.device": """
        KEPT_BUFFER_BYTES=REUSED_BUFFER_BYTES REJECTED=WRITE_REJECTED_ERRNOS
        DeviceWriter.__init__(check=check_write_allowed) DeviceReader.read_steady=read_stable
        DeviceReader.steadily=try_read_stable
    """,
    "metadata.errors": """
        UnsteadyError=UnstableReadError Where=DeviceLocation MetadataError.__init__(where=location)
        DeviceLocation.plus=offset_by MetadataError.where=location
    """,
    "metadata.layout": """
        LANES=LANES_PER_RING LANE_RECORDS=RECORDS_PER_LANE LEVELS=SUPPORTED_LEVELS
        Layout=MemberLayout PROFILES=RING_AND_SLOT_COUNTS area_with=area_for_slots
        covered_sectors=bitmap_covered_sectors plan_area=plan_adoption_area
        plan_adoption_area(where=location)
    """,
    "metadata.md_cluster_bitmaps": "as_slot=extents_to_slot",
    "metadata.plain_md": """
        BITMAP_CLUSTERED=BITMAP_VERSION_CLUSTERED Beside=BitmapAndBadBlocks BitmapHead=BitmapHeader
        NEAR_BYTES=PLAIN_METADATA_END_BYTES decode_bitmap_head=decode_bitmap_header
        encode_bitmap_head=encode_bitmap_header read_beside=read_bitmap_and_bad_blocks
        check_features(guarded=allow_guard_bit) BitmapHeader.plausible=looks_valid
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
    "metrics.snapshot": "families=metric_families",
    "requests": """
        DeviceLook=requests.requests:DeviceScanner RequestError=requests.errors:
        Requests=requests.requests:RequestBuilder Wish=requests.change_request:ChangeRequest
    """,
    "requests.build": """
        FAULTY_WORDS=FAULTY_KEYWORDS Looks=requests.change_request:DeviceScans Places=MemberPaths
        SETS=RAID10_SETS Wish=requests.change_request:ChangeRequest action=sync_action adopted=adopt
        attach=add_or_re_add foreseen=predict_states in_set=members_in_set look_at=scan_of
        restore=restore_before_start still=set_readonly_or_paused add(looks=scans)
        add_or_re_add(looks=scans) admit(there=connected) assemble(looks=scans)
        erase(places=paths,looks=scans) fail(places=paths,looks=scans) grow(looks=scans)
        predict_states(wish=request) re_add(places=paths,looks=scans)
        remove(places=paths,looks=scans) replacement(places=paths,looks=scans)
        restore_before_start(looks=scans) scan_of(looks=scans) transfer(there=connected)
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
        uuid_in=parse_uuid find_node(there=connected)
    """,
    "requests.placement": """
        placed=with_placement new_paths(wishes=requests) with_placement(wish=request)
        Placement.of=apply_to
    """,
    "requests.requests": """
        DeviceLook=DeviceScanner Requests=RequestBuilder RequestBuilder.__init__(forks=detector)
        RequestBuilder.wishes=build_changes
    """,
    "requests.resize": "resize(looks=scans)",
    "requests.scope": "is_stopped_here=status.views: scoped=with_scope with_scope(wish=request)",
    "requests.snapshots": "named=named_snapshot wish_for=snapshot_change split(looks=scans)",
    "runtime.attribution": """
        BY_MAX=NAME_MAX_CHARS DEVICES_MAX=DEVICES_MAX_CHARS asker=proposer_of facts=request_fields
        verified=verified_proposal_id proposer_of(boots=names_by_boot_id)
    """,
    "runtime.change_events": """
        Changes=ChangeReporter WHAT_MAX=DESCRIPTION_MAX_CHARS
        ChangeReporter.__init__(boots=names_by_boot_id) ChangeReporter.take=on_commit
    """,
    "runtime.effect_queue": """
        CLOSE_S=CLOSE_TIMEOUT_S LANE_MAX=QUEUED_EFFECTS_MAX Lane=EffectQueue
        LaneFullError=EffectQueueFullError LaneOwner=EffectQueueOwner
        EffectQueue.__init__(lane_max=queued_max)
        Persister.__init__(written=on_written,refused=on_error) EffectQueue.remember=persist
        EffectQueue.take=submit
    """,
    "runtime.effects.array_records": """
        AGAIN_MAX_S=RETRY_MAX_S AGAIN_MIN_S=RETRY_MIN_S AGAIN_TRIES=RETRIES_MAX
        FORESEEN=EXPECTED_ERRORS STOPS_MAX=PREPARED_STOPS_MAX StandingArrays=ArrayRecords
        UNCLEAN=UNCLEAN_STOP_MESSAGE text_of=error_text ArrayRecords.__init__(put=enqueue)
        ArrayRecords.expect_stop=register_stop ArrayRecords.forget_stop=abandon_stop
        ArrayRecords.has_ended=stop_detector ArrayRecords.holding_all=all_suspended
        ArrayRecords.note_hold=record_suspended_range ArrayRecords.runs=is_running
        ArrayRecords.shut=prepare_read_only ArrayRecords.stop=prepare_stop
        ArrayRecords.void_stops=discard_stops
    """,
    "runtime.effects.executor": """
        INSIST_MAX_S=RETRY_MAX_S INSIST_MIN_S=RETRY_MIN_S STOP_AGAIN_MAX_S=STOP_RETRY_MAX_S
        STOP_AGAIN_MIN_S=STOP_RETRY_MIN_S THREAD_LOOKS=MD_THREAD_POLLS
        THREAD_LOOK_S=MD_THREAD_POLL_S held_by_failure=why_writes_stay_blocked
        Executor.__init__(members=disks,broken=on_fatal_error,reserving=reservations)
        Executor.member_failed(doubt=kind)
    """,
    "runtime.effects.header_poll": "BATCH_MS=BATCH_TIMEOUT_MS OwnershipWatch=HeaderPoller",
    "runtime.effects.local_arrays": """
        LocalArrays.__init__(members=disks,overwritten=sector_backups)
    """,
    "runtime.effects.reservations": """
        PACE_S=POLL_PER_MEMBER_S Reserving=MemberReservations
        MemberReservations.applied=forget_if_released MemberReservations.lockout=preempted_path
    """,
    "runtime.effects.snapshots": """
        WAIT_S=COMMIT_TIMEOUT_S LocalSnapshots.__init__(members=disks)
        LocalSnapshots.after=after_commit LocalSnapshots.before=before_commit
        LocalSnapshots.tend=stop_ended_snapshots
    """,
    "runtime.effects.work_queues": """
        BURST_MAX=STARTS_AT_ONCE_MAX KEYS_MAX=QUEUE_COUNT_MAX QUEUE_MAX=QUEUE_LENGTH_MAX
        Queues=WorkQueues WorkQueues.__init__(broken=on_fatal_error) WorkQueues.idle=wait_idle
    """,
    "runtime.history": """
        CLOSE_S=CLOSE_TIMEOUT_S KEPT_MAX=ENTRIES_MAX REMEMBERED=RECENT_EVENTS_MAX
        WAITING_MAX=QUEUED_LINES_MAX History.after=entries_after
    """,
    "runtime.inbox": "SLICE_S=TIME_SLICE_S",
    "runtime.interfaces": "Feeder=WatchdogFeeder",
    "runtime.loop": """
        ASKERS_MAX=PENDING_PROPOSALS_MAX AnswerSink=ReplyCallback PENDING_MAX=PENDING_EVENTS_MAX
        TOO_MUCH=TOO_MANY_CHANGES Runtime.__init__(stalled_ms=stall_threshold_ms) Runtime.ask=submit
        Runtime.formed=cluster_uuid Runtime.inquiry=wait_exchange Runtime.left=leave_records
        Runtime.lives=incarnations Runtime.on_cluster=on_cluster_stored
        Runtime.on_formed=on_bootstrapped Runtime.remember=persist
        Runtime.stopped_in_order=stopped_cleanly
    """,
    "runtime.naming": "boots=names_by_boot_id commit_names=display_names",
    "runtime.observe": """
        CLOSE_S=CLOSE_TIMEOUT_S Facts=EventFields Log=EventLogger REPEAT_S=REPEAT_INTERVAL_S
        SAID_MAX=RECENT_EVENTS_MAX observed=notifications tell=notify
        EventStream.__init__(on=node_name) EventLogger.name=set_node_name
        _Formatter.parts=event_and_fields
    """,
    "runtime.remote": "SERVED_MAX=CONCURRENT_CALLS_MAX",
    "runtime.space": "CHECK_S=CHECK_INTERVAL_S reserve=preallocate",
    "runtime.store": """
        BEGINNING=FRAMES_MIN COMPACT_DEAD=COMPACT_RECORDS Memory=JournalState
        PromiseRecord=HardStateRecord Store.__init__(memory=contents,torn=torn_warning)
        EntryRecord.projected=on_members HardStateRecord.promise=hard_state
        JournalState.projected=on_members JournalState.promise=hard_state JournalState.take=apply
        StartRecord.left=leave_records StartRecord.starts=start_count
        Store.lease_before_ms=previous_lease_ms Store.memory=contents Store.torn=torn_warning
    """,
    "runtime.timed_journal": "FORGET_S=REPORT_EXPIRY_S",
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
        NO_SLOT=DUMMY_SLOT_OFFSET in_words=describe_plan nothing=empty_plan read_again=reload_plan
        taken_as_dead=fence_ack_plan
    """,
    "status.health": """
        Condition=HealthReport MIGRATION_MS=MIGRATION_MAX_MS SHARED_AFTER_MS=ANNOUNCE_AFTER_MS
        SLOW_MS=SLOW_WAIT_MS in_detail=detail_with_health in_mdstat=mdstat_with_health
        word_for=state_with_health worth_sharing=waits_for_peers
        Assessment.__init__(shared=peer_waits) detail_with_health(condition=report)
        mdstat_with_health(condition=report) state_with_health(condition=report,word=state)
    """,
    "status.mdstat_rows": "MdstatRows.refresh(here=local_state,conditions=health_reports)",
    "status.speed": "SPAN_MS=AVERAGING_WINDOW_MS Speeds=SyncSpeeds SyncSpeeds.note=record",
    "status.views": """
        Here=LocalState WRITER=WRITER_ROLE expected=awaited_sync note_progress=record_progress
        stamps_of=versions_of started=start_reply detail(here=local_state) details(here=local_state)
        mdstat(here=state) mdstat_array(here=local_state) members(here=local_state)
        snapshot_detail(here=local_state) status(here=state)
        why(strangers=unknown_arrays,refused=refused_links) LocalState.numbers=device_numbers
        LocalState.since_s=connected_since_s
    """,
    "status.wait_ages": "Waits=WaitAges WaitAges.dated=with_ages",
    "status.write_caches": "READ_S=READ_TIMEOUT_S with_caches=with_write_caches",
    "tools.cli.checks": "ON_ARRAYS=ARRAY_ACTIONS",
    "tools.cli.command": """
        KEYWORDS=DEVICE_KEYWORDS LONE_ACTIONS=DEVICELESS_ACTIONS Plea=HelpRequest
        SCOPED_ACTIONS=OPTIONAL_ARRAY_ACTIONS Command.__init__(given=options) Command.given=options
        Command.names=named_devices Command.only=with_steps Command.parts=split_by_action
        Command.places=daemon_paths Command.words=to_argv HelpRequest.what=option
        Step.place=daemon_path Step.word=typed_name
    """,
    "tools.cli.grammar": "read=parse_unchecked",
    "tools.cli.options": """
        Kind=OptionKind Standing=OptionSupport Option.also=synonyms Option.forces=required_mode
        Option.refused=refused_in Option.sets=default_mode Option.standing=support
        Option.text=help_text Option.value=metavar Option.why=note OptionKind.LONE=DEVICELESS
        OptionKind.SCOPED=OPTIONAL_ARRAYS OptionSupport.OWN=MDCADM_ONLY
    """,
    "tools.cli.table": "OWN_BY_RELEASE=OPTIONS_BY_RELEASE",
    "tools.cli.values": """
        INVALID_EXIT=USAGE_EXIT NO_HOST=NO_HOMEHOST_VALUES bitmap_of=bitmap_kind
        is_short=is_short_md_name names_member=is_member_id new_name=check_new_name
        set_name=superblock_name
    """,
    "tools.commands.assembly": "Assembly=AssemblySelector AssemblySelector.names=arrays_to_start",
    "tools.commands.changes": """
        Changer=compat.commands: create_args=tools.commands.create: grow_args=tools.commands.grow:
        manage_args=tools.commands.manage: proposal=new_proposal_id
    """,
    "tools.commands.doctor": """
        Examined=NodeCheckup text=diagnosis_text NodeCheckup.offset_ms=clock_offset_ms
    """,
    "tools.commands.fence_test": "POWER=fence.power:POWER_STATES Result=PowerTestResult",
    "tools.commands.readiness": "EXPLAIN_S=WHY_INTERVAL_S REPLY_S=REPLY_TIMEOUT_S",
    "tools.commands.reports": """
        REPORTS=compat.commands: TEST_ERROR=EXIT_TEST_ERROR WAIT_ERROR=EXIT_WAIT_ERROR
        error_code=failure_exit_code
    """,
    "tools.inspection.bitmaps": """
        Slot=SlotBits perhaps_unequal=describe_possible_mismatch read_slots(member=scanned_device)
        SlotBits.steady=stable
    """,
    "tools.inspection.commits": """
        Commit=RingCommit behind_rings=check_superblock_behind forks=check_conflicts
        state_of=committed_member unlike_commit=check_superblocks_match unreadable=check_states
        without_commit=check_superblock_ahead check_superblock_ahead(member=device)
        check_superblock_behind(member=device) commits_of(member=device)
        committed_member(member=device)
    """,
    "tools.inspection.extract": "STEP_SECTORS=COPY_STEP_SECTORS",
    "tools.inspection.forks": "ADVICE=FORK_ADVICE forks_among=find_forks forks_of=forks_in_array",
    "tools.inspection.payload": """
        Plain=JsonValue outline=indented_lines committed_state(where=location)
        decode_payload(where=location)
    """,
    "tools.inspection.report": """
        absent_data=absent_members_json no_area=plain_member_note number_or=format_optional
        what_it_is=describe_unassigned describe_unassigned(member=device)
        plain_member_note(member=device) Report.data=json_items
    """,
    "tools.inspection.verdicts": """
        Absent=AbsentMember CUT_SHORT=TRUNCATED_TEXT Standing=ArrayVerdicts standing=judge_members
    """,
    "tools.inspection.verify": "PARTS=METADATA_PARTS Findings.looked=checked_parts",
    "tools.inspection.voters": "quorum=voters_report read_nonce(member=scanned_device)",
    "tools.live.alerts": """
        BLOCKED_MS=BLOCKED_ALERT_MS DAEMON_LOST_MS=DAEMON_LOST_ALERT_MS HELD_MAX=KEPT_ALERTS_MAX
        Look=ClusterPoll MAILED=MAILED_EVENTS NO_WRITER_MS=NO_WRITER_ALERT_MS Tracker=AlertDetector
        WAITING_MS=WAITING_ALERT_MS Wanted=MonitorOptions AlertDetector.__init__(wanted=options)
        AlertDetector.on_poll(look=poll) Outbox.__init__(everywhere=every_node_sends)
        Alert.third=program_detail_argument AlertDetector.blind=on_poll_failed
        AlertDetector.see=on_poll MonitorOptions.has=watches Outbox.due=take_due
    """,
    "tools.live.delivery": """
        Messenger=AlertSender PROGRAM_MAX_S=PROGRAM_TIMEOUT_S Ways=AlertChannels
        AlertSender.__init__(ways=channels) AlertChannels.any=any_enabled
    """,
    "tools.live.events": """
        LOOK_S=STDOUT_CHECK_INTERVAL_S concerns=matches_arrays kinds_of=parse_kinds
        names_of=resolve_names
    """,
    "tools.live.monitor": "DELAY_S=DEFAULT_POLL_S PAUSE_S=MIN_POLL_S SOON_S=BUSY_POLL_S",
    "tools.live.screen": "Screen.ended=quit_pressed",
    "tools.live.stream": """
        BEGUN=STREAM_BEGUN FIRST_S=RETRY_MIN_S LONGEST_S=RETRY_MAX_S LOST=STREAM_LOST
        RESUMED=STREAM_RESUMED Stream=EventSubscription
        EventSubscription.__init__(patient=retry_forever) EventSubscription.step=wait_for_events
        EventSubscription.up=is_subscribed
    """,
    "tools.live.watch": """
        BUSY_S=BUSY_POLL_S IDLE_S=IDLE_POLL_S SILENCE_S=REPLY_TIMEOUT_S SOON_S=MIN_POLL_S
        told=change_key change_key(scene=state)
    """,
    "tools.live.watch_view": """
        BAR=BAR_WIDTH Block=LineGroup LASTING_MS=MIN_WAIT_SHOWN_MS Scene=WatchState
        Section=ScreenSection allot=allocate_lines cut=fit_blocks in_sync=count_in_sync
        lasting=long_waits span=format_duration window=layout_screen layout_screen(scene=state)
        snapshot(scene=state) ScreenSection.share=weight WatchState.running=node_counts
    """,
    "tools.mdadm.examine": """
        Shown=ExaminedMember shown=examine_member examine_member(member=scanned_device)
        ExaminedMember.stored=stored_checksum
    """,
    "tools.mdadm.examine_bitmap": """
        Bits=BitmapSummary Found=DeviceBitmaps DeviceBitmaps.head=md_header
    """,
    "tools.mdadm.examine_other": "by_mdadm=examine_with_mdadm",
    "tools.mdadm.mdadmconf": """
        Conf=MonitorConf NO_FILES=CONFIG_KEYWORDS device_words=device_patterns
        ArrayLine.is_for=matches_device
    """,
    "tools.mdadm.passthrough": """
        REFUSED_EXIT=tools.cli.checks: could_be_ours=why_may_be_clustered hand_over=pass_to_mdadm
        spell_out=expand_short_names wanted=is_for_mdadm
    """,
    "tools.mdcinspect": """
        EXIT_FINE=EXIT_OK LOOKS_MAX=SCANS_MAX LOOK_PAUSE_S=SCAN_PAUSE_S View.make=make_report
        View.rings=needs_rings View.text=description
    """,
    "tools.ocf": "Agent=ResourceAgent COMMIT_S=STOP_COMMIT_WAIT_S",
    "tools.output": """
        ASKED_MAX=PROMPTS_MAX device_of=array_path link_of=array_link nobody_reads=discard_stdout
        ready_streams=prepare_streams Output.paint=colourize Output.read_by_somebody=has_reader
        Output.say=info Output.terminal=is_terminal
    """,
    "tools.render.cluster": "COLOUR=STATE_COLOURS link_ends=link_endpoints",
    "tools.render.detail": """
        available=roles_in_sync enough=has_all_data state_words=state_text test_code=test_exit_code
        detail_text(word=typed_path)
    """,
    "tools.render.dry_run": """
        action=describe_request text=verbose_text verbose_text(said=success_text)
    """,
    "tools.render.health": "CODES=EXIT_CODES",
    "tools.render.history": """
        NUMBER_MAX=ENTRY_NUMBER_MAX about=filter_by_arrays text=history_text words=describe_event
        local_time(shape=time_format)
    """,
    "tools.render.progress": "Bar=BarProgress Lines=LineProgress Progress=ProgressDisplay",
    "tools.serve.export": """
        PAUSE_MAX_MS=LEASE_GRACE_MS RELEASE_S=DEACTIVATE_TIMEOUT_S RENEW_MIN_S=LEASE_RENEW_MIN_S
    """,
    "tools.serve.qemu": """
        EXIT_S=EXIT_TIMEOUT_S RECONNECT_S=RECONNECT_DELAY_S START_S=START_TIMEOUT_S
    """,
    "tools.setup.choices": "is_stable=is_stable_path SharedDisk.obstacle=unusable_reason",
    "tools.setup.files": "checked=parse_planned_settings shown=display_lines",
    "tools.setup.hosts": "HELPER=HELPER_COMMAND Host=HostSession each=run_on_all",
    "tools.setup.request": "Table=TomlTable",
    "tools.setup.steps": """
        Plan=SetupPlan Step=SetupStep WAIT_LIMIT_S=WAIT_TIMEOUT_S new_lines=new_node_lines
        on_each=step_on_all SetupPlan.doctor=doctor_host
    """,
    "wire.schema": """
        BYTES_MAX_BYTES=BINARY_MAX_BYTES Record=CompiledRecord Shape=TypeCodec
        union_shape=union_codec CompiledRecord.width=field_count Compiler.shape=codec_for
        Mismatch.steps=reversed_path
    """,
    "witness.client": "Contents=WitnessContents Register.snapshots=snapshot_count",
    "witness.disk": "TABLE_OFFSET_BYTES=SLOTS_OFFSET_BYTES",
    "witness.etcd": """
        DEFAULT_PORT=witness.etcd_gateway: Json=witness.etcd_gateway:
        LOGIN_TIMEOUT_S=witness.etcd_gateway: PASSWORD_BYTES_MAX=witness.etcd_gateway:
    """,
    "witness.etcd_gateway": "Gateway=EtcdGateway",
    "witness.service": """
        IDENTIFY_S=IDENTIFY_INTERVAL_S Witnesses=WitnessService
        WitnessService.__init__(broken=on_fatal_error,feed=post_event)
    """,
    "workers": """
        AccessLateError=IoTimeoutError BUSY_MAX_S=BUSY_START_INTERVAL_S QUICK_S=START_INTERVAL_S
        SPARE_MAX=IDLE_THREADS_MAX told_of_threads=reporting_thread_crashes
        Workers.run(goes_on=keep_waiting) reporting_thread_crashes(broken=on_crash)
        Workers.idle=wait_idle Workers.is_late=is_overdue
    """,
    "write_gate": """
        Gate=WriteGate GateShutError=WriteGateClosedError WriteGate.refused=refused_count
        WriteGate.shut=close
    """,
}
