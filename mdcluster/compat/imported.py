"""The names that released modules imported. A program may import them from there in turn.

All paths and names are the released ones, so these tables never change. `DEFINED_IN` lists each
name once, under its module. `HOMONYMS` lists the modules that meant another one by that name.
"""

from importlib import import_module
from typing import Any

DEFINED_IN = {
    "aliases": "forward_to",
    "blockdev": """
        GATE_PREFIX attribute command_timeout_ms duplicate_advice is_gate path_states sysfs_dir
        DiskIdentity
    """,
    "config.address": "Address AddressError DEFAULT_PORT parse_address",
    "config.clusterips": """
        CLUSTER_FILE ClusterFile NodeLine did_you_mean find_self load_cluster_file
        parse_cluster_file render_line
    """,
    "config.errors": """
        ClusterFileError ConfigError IdentityError MISTAKES_MAX Mistake NoAddressError
        SelfNotFoundError SettingsError StateInUseError Wrong
    """,
    "config.fencing": "Agent Fencing",
    "config.identity": "KEYS_DIR NODE_FILE StateLock keep load_or_create",
    "config.keystore": "KeyPair keygen load_key_pair newest_public_key",
    "config.keytext": "KEY_CHARS decode_key encode_key",
    "config.listing": """
        changed_keys listing secret_options secret_values shared_settings without_secrets
    """,
    "config.localhost": "local_addresses local_hosts",
    "config.metrics": "Metrics",
    "config.quorum": "Quorum",
    "config.settings": """
        FILE_BYTES_MAX PARTITIONS SETTINGS_FILE SPEED_KIB_MAX Settings load_settings parse_settings
    """,
    "config.sites": "SITES_MAX SITE_NAME SITE_NAME_WORDS Sites",
    "config.timing_repair": "timing_errors",
    "control.access": "Caller group_id group_warnings",
    "control.arrays": """
        ArrayBrief ArrayDetail ArrayList ArrayWord BitmapInfo CheckInfo Health MdstatArray
        MdstatData MemberInfo MemberWord SectorRange SiteInfo SnapshotInfo Started SyncInfo
        SyncState SyncWord Waited Waiting
    """,
    "control.checkup": """
        Checkup Diagnostics Finding MemberPaths Power Setting Severity Topic errors verdict warnings
    """,
    "control.client": "Client RefusedError socket_path",
    "control.credentials": "Credentials own_credentials peer_credentials safe_name user_name",
    "control.errors": """
        ControlError LostError NoDaemonError ProtocolError SilentError SocketInUseError
    """,
    "control.history": "HistoryData HistoryEntry NAME_MAX PAGE_MAX TEXT_MAX",
    "control.kinds": "KINDS details title",
    "control.mdstat": "MdstatText sync_line",
    "control.member_io": "MemberCounters MemberIoData NodeCounters",
    "control.plan": "ChangePlan NodePlan PlanData",
    "control.protocol": """
        CLIENTS_MAX EventLine IN_FLIGHT_MAX KEEPALIVE_S LINE_MAX_BYTES NO_ID Reply Request
        SILENCE_MAX_S SOCKET_ENV SOCKET_PATH State decode_answer decode_request encode id_of_line
    """,
    "control.provision": "Completed Disk File GREETING Op SetupError Survey",
    "control.server": "ControlServer ReplySink",
    "control.shape": "ITEMS_MAX STR_MAX build plain",
    "control.status": "ClusterStatus LinkInfo NodeInfo NodeRole RefusalCount WhyData WitnessInfo",
    "control.verbs": """
        ActionArgs ActionWord ActivateArgs AdoptArgs Args ArrayArgs AssembleArgs ChangeArgs
        CheckupArgs ContinueArgs CreateArgs DiagnosticsArgs EraseArgs EventsArgs ExclusiveArgs
        GrowArgs HistoryArgs MISSING ManageArgs Managed MemberArgs MemberStep NoArgs NodeArgs
        RejoinArgs ReleaseArgs ReloadArgs ReplaceArgs ResolveForkArgs Scope ShutdownArgs SplitArgs
        StillArgs StopArgs SyncSpeedArgs Verb parse_args request_of
    """,
    "core.adoption": "EVENTS_MAX release release_refusal",
    "core.announcer": "Announcer",
    "core.applied": "AppliedBy",
    "core.arrays": "has_bits_of_others",
    "core.commits": "key_of",
    "core.creation": "create creation_problem device_problem member_of",
    "core.departures": "SHUTTING_DOWN",
    "core.effects": """
        ALWAYS AccessWitness Activate AllowFeeding AllowReads Answer Apply DropNonces Effect
        EraseSuperblock Fence ForgetPrepared Hasten HoldAll HoldRange LeaveArray LimitSync MergeBits
        NEVER Notify OpenGate PersistEntry PersistPromise PinReads PrepareDevices ProbeMember
        ReadLeaveRecords SampleStates Send SetBits SetTimer ShutGate StartSync StopSync Stopped
        Unblock WriteNonces WriteSuperblocks ZeroSlot
    """,
    "core.election": "Election Role",
    "core.env": "Env TimerKey",
    "core.evaluation": "Evaluation",
    "core.events": """
        Applied ArrayAdopted ArrayKept ArrayLeft Asked BadSectors BitsSet Erased Event FenceAcked
        FenceStarted FenceWaits Fenced Held KeysRevoked LeaveRecordsRead LimitsChanged Line
        LinesChanged MemberFailed NoncesWritten PeerDown PeerUp PeerWaived PersistFailed
        PersistRecovered Preempted Prepared Probed Received Sampled ShutdownAsked SitesFound
        SlotZeroed StoppedUncleanly SuperblocksWritten SyncReached SyncStopped Tick TimingChanged
        WitnessAccessed WitnessConfigured Wondered
    """,
    "core.features": "FIRST_LEVEL LEVEL added required_level",
    "core.geometry": """
        SLOT_HEAD_BITS chunk_grain chunk_start hold_range size_limit_sectors unequal_from_sectors
        unequal_to_sectors
    """,
    "core.holds": "announcement",
    "core.joint_timing": "JointTiming in_force values_of with_values",
    "core.leader.activation": "activation_wait",
    "core.leader.applied": "blocks_writes",
    "core.leader.checkpoints": "CHECKPOINT_PATIENCE CheckpointSchedule IDLE_CHECKPOINT_INTERVALS",
    "core.leader.commits": "Commits",
    "core.leader.deferred_fences": "DeferredFences",
    "core.leader.evaluation": "state_of",
    "core.leader.foresight": "Foresight",
    "core.leader.keeper": "DEGRADED_WAIT_MS Keeper",
    "core.leader.leave_records": "LeaveRecords",
    "core.leader.outages": "SuperblockOutages",
    "core.leader.preparing": "Missing Preparing",
    "core.leader.readding": "ReAdder",
    "core.leader.repairing": "RepairScheduler",
    "core.leader.resync": "Pass",
    "core.leader.sites": "SiteKeeper",
    "core.leader.sync_bitmap": "BitmapUse",
    "core.leader.sync_order": "TURN_MS better_writers due_sync",
    "core.leader.ties": "Stranded Ties",
    "core.leader.tracks": "Ask OPEN_MAX Stage Track",
    "core.leader.unowned": "UnownedSyncs",
    "core.leader.windows": "midpoint",
    "core.ledger": "Ledger gone_at is_quorum last_serial may_vote votes_of without_gone",
    "core.legacy": "IF_MEANT IF_OVERWRITTEN",
    "core.local.activity": "Activity",
    "core.local.asks": "ASKS_MAX Asks",
    "core.local.block_sizes": "BlockSizes",
    "core.local.departures": "Departures NO_VOTER STOPS shutdown_extra_ms",
    "core.local.feeding": "Feeding",
    "core.local.holds": "Holds",
    "core.local.pins": "Pins",
    "core.local.read_lease": "ReadLeases",
    "core.local.replica": "Replica",
    "core.local.responder": "Responder",
    "core.local.split_pause": "SplitPauses",
    "core.membership": "Membership WRITABLE",
    "core.messages": """
        Abandon Advice ApplyAck ApplyEntry Beat BeatAck Consult Hold HoldAck HoldReport MESSAGES
        Message Others PreVote PreVoteReply Prepare PrepareReply Probe ProbeReply Profile Propose
        ProposeReply Query Release Replicate ReplicateAck RequestVote Transfer Vote Vouch
        WitnessReport
    """,
    "core.model": """
        ARRAYS_MAX AddMember AddVoter AdoptArray ArrayChange ArrayId ArrayState BeginSync BindVoter
        BitmapMode CLUSTER_KEY CancelRepair Change CheckResult Checkpoint Claim CloseRanks
        ClusterChange ClusterState CreateArray DeferFence DeviceId Doubt EndLife EndSync Entry
        EraseDevice FailMember ForgetArray ForgetSnapshot GONE_MAX Gone HandOver JoinRunner LOOKING
        LeaveRecord LeaveRunner Life MEMBERS_MAX MarkMembers Member MemberState NODES_MAX NewMember
        NodeId NoteBadSectors Outlook Plan Promise RECENT_MAX RaiseBlockSize ReAddMember Reconfigure
        ReleaseArray RemoveMember RemoveVoter ReplaceMember Reshape RestoreSuperblocks
        SMALL_ARRAYS_MAX SetBitmap SetExclusive SetPaused SetRaidDisks SetReadonly SetSites SetSize
        SetSnapshotReader SetWitness SettleBitmap SettleFence SettleSize SettleSplit Slot
        SplitMember Stamp StartArray StopArray StopLooking SyncKind SyncLimits SyncPass TimingValues
        U32 Voter VoterChange Witness Words ZERO
    """,
    "core.model.changes": "FailureKind",
    "core.model.ids": "ZERO_VERSION",
    "core.node": "Node",
    "core.passes": """
        begin_pass end_pass end_vain_pass note_checkpoint recover_again stop_looking without_looking
    """,
    "core.preparing": "Opened",
    "core.quorum.explain": "shortfall",
    "core.quorum.reconfigure": "WitnessSetup",
    "core.quorum.records": "Snapshot WitnessRecord",
    "core.quorum.waiver": "Waiver sole_peer",
    "core.quorum.witness": "WitnessVoter",
    "core.ranges": "Range Ranges coarsened difference intersection union",
    "core.reasons": "Code Reason prefixed reason_of",
    "core.replacement": "inherit replacement_for replacement_problem retire",
    "core.reservations": """
        Targets is_outsiders_failure members_at_risk to_preempt to_refresh to_reserve users_of
    """,
    "core.reshape": "set_raid_disks set_size settle_size",
    "core.rounds": "Done ROUNDS_MAX Round Rounds",
    "core.rules.adoption": "IMPORTED_SLOT adoption_problem",
    "core.rules.arrays": "LAST_IS_LOST Refused apply_change free_slots",
    "core.rules.bad_sectors": """
        SUSPECT_MAX in_words is_expected_back may_repair_range span_of too_many
    """,
    "core.rules.bitmaps": "CHUNK_MAX_SECTORS set_bitmap settle_bitmap",
    "core.rules.capacity": "MANY_ARRAYS_LEVEL voter_problem witness_problem",
    "core.rules.crash_repair": "is_repairing may_repair repaired_to with_full_recovery",
    "core.rules.creation": "erase_problem taken",
    "core.rules.exclusive": "displaced is_activation not_exclusive settle_owners start_refusal",
    "core.rules.forks": "half_of is_forked is_switch switch_half",
    "core.rules.geometry": """
        NEAR array_size_sectors awaits_re_add copies_of copy_orders data_sets end_sectors may_look
        needs_sync pages_needed positions_of redundant resync_sources shares_last_copy
        shown_array_sectors survives_without vacant_roles
    """,
    "core.rules.old_copies": "Accepted accept_old_copies least_stamp settle_old_copies",
    "core.rules.placement": "is_last_node with_node without_node",
    "core.rules.policy": "Policy policy_of",
    "core.rules.re_add": "SITES_LEVEL may_close_ranks must_close_ranks",
    "core.rules.reshape": "close_ranks",
    "core.rules.revocation": "electable have_quorum next_unbinding",
    "core.rules.site_loss": "deferred_for unfenced_problem",
    "core.rules.sites": "misfit placement_problem sites_of without_full_copy",
    "core.rules.snapshots": "free_roles in_the_way snapshot_array",
    "core.rules.statecheck": """
        NUMBERS_MAX SECTORS_MAX bitmap_problem level_problem name_problem validate
    """,
    "core.rules.unowned": "as_reported is_sync_due is_unowned needs_stopped starts_for_check",
    "core.rules.voters": "birth",
    "core.rules.witness": "is_single_step next_step target_votes",
    "core.statecheck": "MISMATCHED_MAX SLOTS_MAX",
    "core.timing": "LEVEL_2_DEFAULTS RULES Timing limits mends proof violations withhold_after",
    "core.tracks": "Commit QUEUE_MAX",
    "core.upgrade": "Upgrade level_refusal",
    "core.view": "NodeView view_of",
    "core.voters": "change_voters forget_array",
    "core.waits": "Cause Wait",
    "core.why": "fencing_ends no_writer waits waits_of_writer",
    "core.windows": "Pace resume_point",
    "core.writer": "Writer",
    "daemon.bundle": "Bundle",
    "daemon.checkup": "Configuration DEADLINE_MS Examiner",
    "daemon.departures": "record_departures",
    "daemon.errors": "exit_code",
    "daemon.fencing": "start_fencing",
    "daemon.file_reader": "ChildReader KERNEL_BYTES_MAX read_all",
    "daemon.findings": "configuration_findings witness_findings",
    "daemon.host": "doubts",
    "daemon.keys": "is_one_machine key_change_warnings plain_text_warnings print_key",
    "daemon.mdstat": "MdstatCopy",
    "daemon.node_verbs": "NodeVerbs member_counters",
    "daemon.overlay": "Overlay",
    "daemon.peers": "Peers",
    "daemon.provision.host": "LocalHost",
    "daemon.reloading": "reloadable_part",
    "daemon.resources": "in_background take_resources",
    "daemon.revocation": "Revocations rekeyed revoked_in",
    "daemon.sandbox_files": "NODES SITES has_sites open_sandbox",
    "daemon.sandbox_sites": "Box",
    "daemon.sdnotify": "SystemdNotifier",
    "daemon.sites": "report_member_sites site_warnings",
    "daemon.timings": "READ_AT_START current_hello starting_timing with_live_timing",
    "devnames": "is_number kernel_names plain_name",
    "errors": "MdclusterError",
    "fence.agent": "AgentFence",
    "fence.build": "absent check_names described providers settle_ms systemd_property",
    "fence.bytime": "RebootFence WatchdogFence",
    "fence.chain": "FenceChain",
    "fence.checks": "SECRET",
    "fence.corosync": "corosync_warnings",
    "fence.hosts": "host_answers",
    "fence.metadata": "Metadata READ_DEADLINE_S read_metadata seconds_as_ms",
    "fence.monitor": "AgentMonitor STATUS_OFF STATUS_ON",
    "fence.power": "POWER power_of",
    "fence.pr": "Lun ReservationError",
    "fence.pr_status": "ATTEMPTS Status nvme_status scsi_status",
    "fence.process": "LockError ProcessFence ProcessLock alone",
    "fence.program": "Outcome run_bounded",
    "fence.provider": "Confirmed FenceProvider Observer RESTART_MS Waits reprieve",
    "fence.registrations": "Registrations listed_devices",
    "fence.reservation": "ReservationFence",
    "fence.stall": "longest_stall_ms power_off_ms stall_warnings",
    "fence.watchdog": "NoWatchdog Watchdog WatchdogError watchdog_of",
    "files": "read_bounded sync_dir",
    "gate": "Gate GateShutError boottime_ms",
    "md.activity": "SampledDriver",
    "md.buffers": "aligned aligned_buffer pooled_buffer release_free_buffers",
    "md.driver": """
        ArrayBusyError ArrayStatus BadSectorEvents DriverError DriverEvents GateCheck HungError
        Identity MdDriver MemberLostError MemberStatus SlidingSync SyncStep UNREADABLE_SLOT
    """,
    "md.embedded.driver": "EmbeddedDriver",
    "md.embedded.members": "BadSectorError MemberSet",
    "md.embedded_array": "ArraySettings EmbeddedArray",
    "md.embedded_bitmap": "PAGE_BYTES SlotBitmap",
    "md.embedded_sync": "BY_BITMAP Sync next_dirty",
    "md.embedded_writes": "Ticket Writes",
    "md.error_gate_driver": "ErrorGateDriver",
    "md.faults": "Access Direction Faults Purpose",
    "md.gated": "GATES_LEVEL GatedDriver",
    "md.io_counters": "CountingDriver IoCounters disk_counters",
    "md.io_queue": "IoGroup IoQueue IoRequest LateError THREADS",
    "md.kernel": "MODULES",
    "md.kernel.admission": "Admission PendingError",
    "md.kernel.array": "KernelArray PROBED_TRY_S",
    "md.kernel.attached": "Attached flush status_of",
    "md.kernel.bad_blocks": "BadBlocks",
    "md.kernel.bitmap": "Bitmap",
    "md.kernel.bits": "AGE_S OwnSlot",
    "md.kernel.block_size": "block_bytes_of start_readonly",
    "md.kernel.blocked": "BlockedWrites",
    "md.kernel.closes": "CloseWatch",
    "md.kernel.copy": "complete copy_range refused_ranges",
    "md.kernel.dm": "DmDevice DmError",
    "md.kernel.driver": "KernelDriver",
    "md.kernel.failing": "Failures",
    "md.kernel.failure": "GatePolicy INHERITED_AS MemberFailure Phase Position Reachability",
    "md.kernel.flush_all": "flush_all",
    "md.kernel.flushes": "FlushMonitor",
    "md.kernel.freezer": "Freezer",
    "md.kernel.gate_device": "GateDevice remove_unused_gates",
    "md.kernel.gates": "Gates answers has_multipath",
    "md.kernel.holds": "SuspendedRanges",
    "md.kernel.ioctl": "MdDevice",
    "md.kernel.kthreads": "KernelThreads",
    "md.kernel.link": "NameLink",
    "md.kernel.members": "Roles",
    "md.kernel.notes": "Notes write_notes",
    "md.kernel.openers": "find_opener",
    "md.kernel.page_cache": "PageCaches drop_page_cache",
    "md.kernel.read_errors": "KMSG failed_reads kernel_log",
    "md.kernel.read_only": "block_reads set_faulty",
    "md.kernel.reads": "READ_ERRORS_MAX ReadPolicy",
    "md.kernel.released": "add_flat_names released_names",
    "md.kernel.selftest": "passed self_test",
    "md.kernel.sentinel": "LOOK_MS Sentinel Subscribe",
    "md.kernel.shape": "Shape",
    "md.kernel.state": """
        ArrayDevice DEV DEVICES_S GIVE_UP_S KernelState OLD_MD SAMPLE_GAP_S SILENT_S TESTED_KERNELS
        TRY_S kernel_version run_in_thread
    """,
    "md.kernel.sysfs": """
        ArrayDir AttributeFault MemberDir READ_BYTES_MAX SYS block_name set_writable
    """,
    "md.kernel.table": "MemberTable",
    "md.kernel_array": "KIND PROBED_S",
    "md.kernel_copy": "copy",
    "md.kernel_holds": "KernelHolds",
    "md.kernel_members": "KernelMembers",
    "md.kernel_notes": "read_notes",
    "md.kernel_state": "FIRST_ASKS",
    "md.kernel_sync": "KernelSync",
    "md.kernel_watch": "Watch",
    "md.member_io": "ALIGN_MAX_BYTES IoSettings LateWrites MemberIo SECTOR_BYTES",
    "md.nbd": "NbdServer",
    "md.nbd.replies": "ReplyQueue",
    "md.nbd.socket": "accept",
    "md.nbd_export": "BlockBackend NbdExport Negotiation",
    "md.nbd_protocol": """
        CommandFlag Export ExportFlag HandshakeFlag Info NbdError NbdProtocolError OptionHeader
        OptionReply
    """,
    "md.nbd_socket": "StreamSocket",
    "md.open": "may_lose_bits open_md",
    "md.plan": "BeforeRun MissingMemberError Start carry_out plan",
    "md.raid": "Copy Geometry GeometryError Piece RAID10_NEAR2 differing_sectors geometry_of",
    "md.salvage": """
        MEDIUM_ERRORS PAGE_SECTORS Salvage has_poison poison salvage SalvageResult failed_ranges
        sector_versions
    """,
    "md.scrub": "Scrub",
    "md.selftest_bench": """
        BITMAP_CHUNK_SECTORS DATA_OFFSET_SECTORS Fault SLOT_SECTORS TrialDisks have read tool
        trial_state
    """,
    "md.sysfs": "external_arrays write_attribute",
    "members.adoption": "Plain adoption newer_unnamed read_plain",
    "members.area": """
        Memo Writing check_writing own_block payload_of probe_member release_member write_member
    """,
    "members.disks": "is_covered is_path_of listed multipath_wwids name_everywhere",
    "members.erasing": "erase",
    "members.errors": """
        AdoptedError MembersError NewerFoundError OldCopyError WrongDeviceError
        AdoptedByOtherClusterError
    """,
    "members.forks": "ForkedMember Forks fork_reason forked_commit how_to_resolve refuse_fork",
    "members.leave_records": "LeaveRecordStore RECORDS_OFFSET_BYTES",
    "members.look": "Look candidates hold identity_of look",
    "members.members": "Members Proved",
    "members.nonceblock": """
        NONCE_OFFSET_BYTES Nonce decode_nonce encode_nonce new_value nonce_is_damaged plain_problem
        read_nonce was_used_since
    """,
    "members.nonces": "Marked mark objection unmark",
    "members.overwritten": "OverwrittenSectors",
    "members.ownership": "Ownership adopted_reason other_cluster",
    "members.places": "PLACES load_places save_places",
    "members.projection": "project uuid_of",
    "members.proof": "is_late_release prove refuse_newer",
    "members.records": "ENTRY_CODEC last_commit",
    "members.registry": "Owned Registry",
    "members.signatures": "Signature contents locate probe tail_signature_bytes witness_id",
    "members.slots": "area_layout import_node_bits slot_offset_sectors zero_slot",
    "members.survivor": "shows_newer",
    "members.wiping": "wipe_behind_area wiped_start",
    "mesh.dial": "keep_dialling",
    "mesh.errors": "MeshError",
    "mesh.hello": "Greeting Hello compare",
    "mesh.listener": "Listener",
    "mesh.mesh": "Mesh",
    "mesh.options": "Limits PATH_PINGS dialling_socket endpoint is_ipv6 listening_socket",
    "mesh.pump": "Pump",
    "mesh.refusals": "Refusal Refusals",
    "mesh.resolve": "numeric own_address resolve",
    "mesh.roster": "Link LinkState LinkStatus Peer Roster Session SessionKeys unknown_key",
    "mesh.tcp": "End NO_END absent_of ends_of hang_up is_here listen_early",
    "mesh.zap": "ZapHandler",
    "metadata.bitmap": "HEAD_BYTES",
    "metadata.cluster_area": "DIGEST_BYTES Header NodeEntry digest newest_header",
    "metadata.clustered": "dirty_extents is_clustered",
    "metadata.device": "DeviceReader DeviceWriter REJECTED",
    "metadata.errors": """
        BadChecksumError DamagedError DeviceError ForeignError ForkedError MetadataError
        MisplacedError NewerFormatError NoAreaError NoSuperblockError NotFoundError OverlapError
        StaleError TooLargeError TooSmallError TornError UnfinishedError UnsteadyError
        UnsupportedError Where WriteRejectedError
    """,
    "metadata.layout": """
        AREA_OFFSET_BYTES AreaLayout DEFAULT_CHUNK_SECTORS HEADER_BYTES HEADER_COPIES LANE_RECORDS
        Layout MAX_NODES PROFILES RECORD_BYTES area_with component_sectors covered_sectors plan_area
        plan_layout
    """,
    "metadata.native": """
        BITMAP_CLUSTERED BITMAP_MAGIC Beside BitmapHead FEATURE_CLUSTERED NEAR_BYTES bad_extents
        check_features decode_bitmap_head encode_bitmap_head read_beside
    """,
    "metadata.rings": """
        LANE_NAMES Lane PAYLOAD_BYTES_MAX Record Ring decode_ring record_offset_bytes
    """,
    "metadata.scan": """
        ArrayMembers EVENT_MARGIN MAX_DEVICES Scan cluster_label has_failed header_copies
        newest_record other_superblocks read_member read_ring scan
    """,
    "metadata.slot": "bits_of has_head",
    "metadata.superblock": """
        BLOCK FEATURE_BAD_BLOCKS FEATURE_BITMAP FEATURE_RECOVERY FEATURE_REPLACEMENT FEATURE_RESHAPE
        GUARD_BIT MAGIC MAX_DEVS MAX_SECTOR ROLE_FAULTY ROLE_JOURNAL ROLE_MAX ROLE_SPARE SECTOR
        SUPER_BYTES SUPER_OFFSET_BYTES Superblock decode md_uuid stored_checksum
    """,
    "metrics.recorder": "Recorder",
    "metrics.server": "MetricsServer",
    "metrics.snapshot": "families",
    "requests.build": "KEYWORDS Looks NewUuid Wish look_at wants_bitmap",
    "requests.caches": "with_caches",
    "requests.creation": "create_over",
    "requests.differences": "Names differences",
    "requests.errors": "RequestError",
    "requests.exclusive": "deactivation_note exclusive_change owned_here",
    "requests.forks": "resolve_fork",
    "requests.health": "Condition in_mdstat",
    "requests.mdstat_rows": "MdstatRows",
    "requests.names": """
        belongs_to find_array find_member find_node find_nodes find_snapshot shown uuid_in
        with_paths
    """,
    "requests.placement": "Placement new_paths placed",
    "requests.requests": "DeviceLook Requests",
    "requests.resize": "resize",
    "requests.scope": "is_stopped_here scoped",
    "requests.snapshots": "named",
    "requests.speed": "Speeds",
    "requests.stale": "roles_to_recover",
    "requests.survivor": "Survivor",
    "requests.views": "alive names_of states_of",
    "runtime.asking": "BY_MAX asker",
    "runtime.changes": "Changes",
    "runtime.drill": "Drill",
    "runtime.effects.array_records": "ArrayRecords EXPECTED_ERRORS error_text",
    "runtime.effects.work_queues": "WorkQueues",
    "runtime.executor": "Executor",
    "runtime.fence_ack": "confirm_fencing dead_nodes",
    "runtime.forks": "ForkMonitor",
    "runtime.gate_waits": "gate_waits",
    "runtime.handler": "Handler Surroundings",
    "runtime.history": "History",
    "runtime.inbox": "Inbox",
    "runtime.inquiry": "FORGET_S Inquiry ShutdownRequest WhyReply WhyRequest for_reply merged",
    "runtime.lane": "Journal",
    "runtime.latency": "TimedJournal",
    "runtime.local": "LocalArrays",
    "runtime.loop": "Runtime",
    "runtime.observe": "Facts log_to_stderr observed",
    "runtime.ownership": "OwnershipWatch",
    "runtime.ports": "Applier Core Feeder PeerMesh",
    "runtime.queues": "Queues Work",
    "runtime.remote": "CallReply CallRequest RESULT_MAX_BYTES RemoteCalls",
    "runtime.reserving": "POLL_S Reserving",
    "runtime.shutdown": "Shutdown",
    "runtime.snapshots": "LocalSnapshots inherit_arrays",
    "runtime.space": "RESERVE_BYTES SpaceWatch reserve",
    "runtime.standing": "FORESEEN StandingArrays text_of",
    "runtime.store": "BATCH_MAX EntryRecord PromiseRecord StartRecord Store StoreError",
    "runtime.view_cache": "ViewCache",
    "texts": "human_size human_size_brief printable shell_value utc",
    "tools.actions": "proposal",
    "tools.cli.checks": "ON_ARRAYS SETUP_ACTIONS check",
    "tools.cli.command": """
        Command LONE_ACTIONS MEMBER_ACTIONS MISC_ACTIONS NODE_ACTIONS Plea SCOPED_ACTIONS Step
    """,
    "tools.cli.options": "Kind Mode Option Standing",
    "tools.cli.table": "GROUPS OPTIONS OWN_BY_RELEASE SYNONYMS by_letter",
    "tools.cli.values": "UsageError array_name",
    "tools.cluster": "COLOUR link_ends node_state why_lines",
    "tools.detail": "quoted",
    "tools.doctor": "Examined examine_all",
    "tools.examine": "Shown",
    "tools.examine_other": "by_mdadm has_raid_metadata",
    "tools.handover": "real_mdadm",
    "tools.health": "CODES describe",
    "tools.history": "latest local_time words",
    "tools.inspect_bitmaps": "perhaps_unequal read_slots",
    "tools.inspect_payload": "committed_state outline",
    "tools.inspect_report": "absent_data absent_lines array_title no_area number_or what_it_is",
    "tools.inspect_standing": "Absent CUT_SHORT Verdict problems_of",
    "tools.inspection.extract": "extract",
    "tools.inspection.forks": "forks_among forks_of",
    "tools.inspection.report": "Report Section",
    "tools.inspection.standing": "standing",
    "tools.inspection.witness": "add_quorum_disk is_quorum_disk",
    "tools.live.alerts": "Alert MAILED Outbox Tracker Wanted",
    "tools.live.latency": "Latency latencies",
    "tools.live.messenger": "Messenger Ways host_name",
    "tools.live.screen": "Screen",
    "tools.live.stream": "BEGUN LOST RESUMED Stream",
    "tools.live.watch_view": "Scene lasting snapshot window",
    "tools.mdadmconf": "ArrayLine",
    "tools.mdstat": "mdstat",
    "tools.output": "NAME Output device_of duration link_of nobody_reads one_line ready_streams",
    "tools.readiness": "local_device",
    "tools.reports": "wait_for_sync",
    "tools.serve.device": "PinnedDevice",
    "tools.serve.export": "check_servable",
    "tools.serve.relay": "Relay listen",
    "tools.setup.choices": "SharedDisk pick_address",
    "tools.setup.hosts": "Host Sessions UnreachableError each",
    "tools.setup.request": "HostSpec Table parse_hosts requested_settings",
    "version": "VERSION",
    "wire.codec": "Codec",
    "wire.errors": "LevelError SchemaError WireError",
    "wire.schema": "BYTES_MAX_BYTES",
    "witness.backends": "open_backend quorum_warnings quota_warning",
    "witness.disk": "MIB QuorumDisk SIZE_BYTES SLOTS",
    "witness.etcd_gateway": "Gateway Json LOGIN_TIMEOUT_S PASSWORD_BYTES_MAX",
    "witness.initialize": "check_device initialize",
    "witness.port": "Backend CODEC Contents Register WitnessClient WitnessError load_snapshot",
    "witness.service": "Witnesses",
    "workers": "AccessLateError Workers told_of_threads IoTimeoutError",
}

HOMONYMS = {
    "core.commits": "core.replica:digest",
    "core.leader.commits": "core.local.replica:digest",
    "core.leader.preparing": "core.rounds:Kind core.rounds:Reply",
    "core.membership": "core.messages:Report",
    "core.node": "core.messages:Report",
    "core.preparing": "core.rounds:Kind core.rounds:Reply",
    "core.routes": "core.messages:Report",
    "core.rules.snapshots": "core.model:Snapshot",
    "daemon.keys": "mesh.roster:Line",
    "daemon.peers": "mesh.roster:Line",
    "daemon.service": "config.settings:Policy core.timing:digest",
    "daemon.timings": "core.timing:digest",
    "fence.registrations": "fence.pr:key_of",
    "md.embedded": "md.embedded_members:Attached",
    "md.embedded.array": """
        md.embedded.members:Attached md.embedded.bad_sectors:BadSectors metadata.bitmap:union
    """,
    "md.embedded.bad_sectors": "md.embedded.members:Attached",
    "md.embedded.driver": "md.embedded.members:Attached",
    "md.embedded.sync": "md.embedded.members:Attached",
    "md.embedded_array": "md.embedded_members:Attached metadata.bitmap:union",
    "md.embedded_sync": "md.embedded_members:Attached",
    "md.kernel": "md.kernel_watch:Report md.kernel_sync:next_dirty",
    "md.kernel.admission": "md.kernel.record:Record",
    "md.kernel.array": "md.kernel.record:Record",
    "md.kernel.attached": "md.kernel.gates:Disk md.kernel.gates:Gate",
    "md.kernel.bitmap": "md.kernel.record:Record",
    "md.kernel.blocked": "md.kernel.copy:RefusedError",
    "md.kernel.driver": "md.kernel.watch:Report md.kernel.sync:next_dirty",
    "md.kernel.failing": "md.kernel.failure:Event md.kernel.gates:Gate md.kernel.record:Record",
    "md.kernel.gates": "md.kernel.failure:Event",
    "md.kernel.holds": "md.kernel.copy:RefusedError",
    "md.kernel.members": "md.kernel.gates:Disk md.kernel.record:Record",
    "md.kernel.selftest": "md.kernel.selftest_bench:BLOCK md.kernel.selftest_bench:Writes",
    "md.kernel.shape": "md.kernel.record:Record",
    "md.kernel.sync": "md.kernel.copy:RefusedError",
    "md.kernel.table": "md.kernel.gates:Disk",
    "md.kernel_holds": "md.kernel_copy:RefusedError",
    "md.kernel_sync": "md.kernel_copy:RefusedError",
    "md.member_io": "md.aio:Transfer",
    "md.nbd": "md.nbd_protocol:Command md.nbd_protocol:Reply md.nbd_protocol:Request",
    "md.nbd.export": """
        md.nbd.protocol:BlockSizes md.nbd.protocol:Command md.nbd.protocol:Option
        md.nbd.protocol:Request
    """,
    "md.nbd.server": "md.nbd.protocol:Command md.nbd.protocol:Request",
    "md.nbd_export": """
        md.nbd_protocol:BlockSizes md.nbd_protocol:Command md.nbd_protocol:Option
        md.nbd_protocol:Request
    """,
    "md.selftest": "md.selftest_bench:BLOCK md.selftest_bench:Writes",
    "members.area": "members.look:Hold members.proof:Standing metadata.superblock:encode",
    "members.forks": "metadata.scan:Member",
    "members.nonces": "members.look:Hold",
    "members.records": "metadata.scan:Member",
    "members.survivor": "metadata.scan:Member",
    "members.wiping": "members.proof:Standing",
    "mesh.dial": "mesh.refusals:Reason",
    "mesh.handshake": "mesh.refusals:Reason",
    "mesh.hello": "mesh.refusals:Reason",
    "mesh.listener": "mesh.dial:Host mesh.refusals:Reason",
    "mesh.mesh": "mesh.roster:Address mesh.roster:Line mesh.refusals:Reason mesh.tcp:shown",
    "mesh.roster": "mesh.refusals:Reason mesh.tcp:shown",
    "metadata.rings": "metadata.cluster_area:VERSION",
    "metadata.slot": "metadata.bitmap:union",
    "metrics.snapshot": "mesh.refusals:Reason",
    "requests.creation": "metadata.layout:array_size_sectors",
    "requests.names": "core.model:Snapshot",
    "requests.plan": "core.rounds:Kind",
    "requests.requests": "requests.creation:create",
    "requests.snapshots": "core.model:Snapshot",
    "requests.survivor": "members.survivor:mark",
    "requests.views": "control.status:Quorum",
    "runtime.executor": "runtime.ports:Fencing",
    "runtime.handler": "requests.waits:Waits",
    "runtime.lane": "runtime.store:Record",
    "runtime.latency": "runtime.store:Record",
    "runtime.loop": "runtime.lane:Lane runtime.inquiry:Request",
    "runtime.snapshots": "core.model:Snapshot",
    "tools.cli.checks": "tools.cli.command:KEYWORDS",
    "tools.cli.command": "tools.cli.table:names_of",
    "tools.examine_bitmap": "metadata.device:READ_BYTES_MAX",
    "tools.inspect_bitmaps": """
        tools.inspect_commits:Commit metadata.scan:Member tools.inspect_standing:Standing
    """,
    "tools.inspect_compare": "metadata.scan:Member tools.inspect_standing:Standing",
    "tools.inspect_quorum": "metadata.scan:Member",
    "tools.inspect_report": "metadata.scan:Member",
    "tools.inspect_standing": "metadata.scan:Member",
    "tools.inspect_verify": """
        metadata.scan:Member tools.inspect_standing:Standing tools.inspect_quorum:read_nonce
    """,
    "tools.inspect_views": "tools.inspect_commits:Commit metadata.scan:Member tools.examine:shown",
    "tools.inspection.bitmaps": """
        tools.inspection.commits:Commit metadata.scan:Member tools.inspection.standing:Standing
    """,
    "tools.inspection.compare": "metadata.scan:Member tools.inspection.standing:Standing",
    "tools.inspection.forks": "metadata.scan:Member",
    "tools.inspection.quorum": "metadata.scan:Member",
    "tools.inspection.report": "metadata.scan:Member",
    "tools.inspection.standing": "metadata.scan:Member",
    "tools.inspection.verify": """
        metadata.scan:Member tools.inspection.standing:Standing tools.inspection.quorum:read_nonce
    """,
    "tools.inspection.views": """
        tools.inspection.commits:Commit metadata.scan:Member tools.examine:shown
    """,
    "tools.inspection.witness": "witness.disk:MAGIC",
    "tools.live.monitor": "tools.live.alerts:Look",
    "tools.output": "tools.cli.values:NAME_MAX",
    "tools.query": "tools.examine:shown",
    "tools.serve.command": "tools.serve.export:Export",
    "tools.setup.command": "tools.setup.steps:Plan",
    "tools.setup.create": "tools.setup.steps:Plan tools.setup.steps:Step",
    "tools.setup.membership": """
        tools.setup.steps:Plan tools.setup.steps:Step tools.setup.hosts:resolve
    """,
    "tools.setup.steps": "tools.setup.hosts:resolve",
    "witness.etcd": "witness.etcd_gateway:DEFAULT_PORT",
    "witness.initialize": "witness.disk:MAGIC",
}

_ORIGINS = {name: origin for origin, names in DEFINED_IN.items() for name in names.split()}


def find(released_paths: list[str], name: str) -> Any:
    """Return what a module with these paths imported as `name`. Raise KeyError if nothing."""
    rows = (row.split(":") for path in released_paths for row in HOMONYMS.get(path, "").split())
    origin = next((origin for origin, found in rows if found == name), None) or _ORIGINS[name]
    if origin in released_paths:
        raise KeyError(name)
    return getattr(import_module(f"mdcluster.{origin}"), name)
