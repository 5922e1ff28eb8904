# fish completion of mdcadm; made from tools/cli/table.py by `make generated`.
complete -c mdcadm -l create -d 'create a new array'
complete -c mdcadm -l assemble -d 'start an existing array'
complete -c mdcadm -l manage -d 'change the members of an array (implied)'
complete -c mdcadm -l grow -d 'change the device count, component size or bitmap'
complete -c mdcadm -l misc -d 'report on arrays and devices (implied)'
complete -c mdcadm -l monitor -d 'monitor arrays and send alerts'
complete -c mdcadm -l detail -d 'show the state and the members of an array'
complete -c mdcadm -l examine -d 'print the superblock on a member'
complete -c mdcadm -l examine-bitmap -d 'print the bitmaps on a member'
complete -c mdcadm -l examine-badblocks -d 'print the bad blocks of a member'
complete -c mdcadm -l query -d 'print a short summary of an array or member'
complete -c mdcadm -l wait -d 'wait for resync, recovery or check to finish'
complete -c mdcadm -l wait-clean -d 'wait until an array is marked clean'
complete -c mdcadm -l cluster -d 'show the clusters health, quorum and nodes'
complete -c mdcadm -l mdstat -d 'print all arrays in the format of /proc/mdstat'
complete -c mdcadm -l why -d 'explain what is blocked, and how to unblock it'
complete -c mdcadm -l what-if -d 'forecast what each single loss would do to the arrays'
complete -c mdcadm -l events -d 'stream events, one JSON object per line'
complete -c mdcadm -l watch -d 'show a live view of the cluster; q quits'
complete -c mdcadm -l history -d 'print past events, oldest first'
complete -c mdcadm -l kinds -d 'only these kinds of events' -r
complete -c mdcadm -l wait-ready -d 'wait until arrays are usable on this node'
complete -c mdcadm -l timeout -d 'limit for --wait-ready (default 90) or --activate; or infinity' -r
complete -c mdcadm -l doctor -d 'check that all nodes are set up to survive a failure'
complete -c mdcadm -l fix -d 'with --doctor, --setup or --add-node - cure unsafe host settings'
complete -c mdcadm -l report -d 'write a support bundle from all nodes to a .tar.gz file'
complete -c mdcadm -l test-fencing -d 'check that the fence agent sees every running node'
complete -c mdcadm -l check-timing -d 'check the timings, and show the longest write stall'
complete -c mdcadm -l stop -d 'stop an array, by default on all nodes'
complete -c mdcadm -l local -d 'stop, assemble or fix on this node only'
complete -c mdcadm -l all-nodes -d 'stop or assemble on all nodes (the default unless the policy says node)'
complete -c mdcadm -l run -d 'start even if degraded; create without confirmation'
complete -c mdcadm -l readonly -d 'make an array read-only'
complete -c mdcadm -l readwrite -d 'make an array writable'
complete -c mdcadm -l action -d 'start a check or repair; idle cancels it' -x -a 'check repair idle'
complete -c mdcadm -l zero-superblock -d 'erase the superblock on a device'
complete -c mdcadm -l reload -d 'reload this nodes configuration'
complete -c mdcadm -l shutdown -d 'stop the daemons of all nodes cleanly'
complete -c mdcadm -l adopt -d 'convert a stopped mdadm array; list all active members'
complete -c mdcadm -l import-clone -d 'start storage snapshots of members as a new array'
complete -c mdcadm -l release -d 'convert a cluster array back to a plain md array'
complete -c mdcadm -l forget -d 'drop a snapshot, or a stopped array whose disks are lost'
complete -c mdcadm -l exclusive -d 'let only one node at a time run an array; also with --create and --adopt'
complete -c mdcadm -l shared -d 'undo --exclusive; with --adopt - start the array on all nodes'
complete -c mdcadm -l activate -d 'start an exclusive array on this node'
complete -c mdcadm -l migrate -d 'with --activate - as a second node, for a live migration'
complete -c mdcadm -l migrate-guest -d 'migrate a libvirt guest that has no failover to a node'
complete -c mdcadm -l run-after-wait -d 'with --activate or --assemble - as --run, but first wait for missing members'
complete -c mdcadm -l deactivate -d 'stop an exclusive array on this node'
complete -c mdcadm -l split -d 'make a raid1 member a read-only snapshot'
complete -c mdcadm -l rejoin -d 'end a snapshot and resync its member into the array'
complete -c mdcadm -l resolve-fork -d 'keep one half of a forked array and overwrite the other'
complete -c mdcadm -l keep -d 'with --resolve-fork - a member of the half to keep' -r
complete -c mdcadm -l pause -d 'suspend resync, recovery and spare activation'
complete -c mdcadm -l resume -d 'undo --pause - allow resync, recovery and spare activation'
complete -c mdcadm -l serve -d 'export an exclusive array over NBD, until stopped'
complete -c mdcadm -l listen -d 'address for --serve, required; the default port is 10809' -r
complete -c mdcadm -l tls-creds -d 'make --serve require TLS and authenticate clients' -r
complete -c mdcadm -l scheduled-check -d 'on the writer, check the arrays that are due, one at a time'
complete -c mdcadm -l older-than -d 'a check is due after this many days (default 25)' -r
complete -c mdcadm -l duration -d 'postpone checks after this time, such as 6h' -r
complete -c mdcadm -l transfer -d 'make NODE the writer, which leads the cluster' -r
complete -c mdcadm -l fence-ack -d 'declare NODE fenced; data may be corrupted if it can still write' -r
complete -c mdcadm -l fence-drill -d 'make NODE fall silent, and wait until it is fenced' -r
complete -c mdcadm -l test-storage -d 'test blank LUNs from all nodes'
complete -c mdcadm -l pull-cables -d 'with --test-storage - also write to a scratch array for this long' -r
complete -c mdcadm -l sync-speed -d 'limit each resync or check to SIZE a second; or max, or default' -r
complete -c mdcadm -l sync-budget -d 'set the limits that the syncs of all arrays share'
complete -c mdcadm -l total-speed -d 'with --sync-budget - SIZE a second for all syncs; or max' -r
complete -c mdcadm -l max-syncs -d 'with --sync-budget - how many syncs copy at once; or max' -r
complete -c mdcadm -l same-disk -d 'with --sync-budget - turns (the default) or parallel' -x -a 'turns parallel'
complete -c mdcadm -l trust -d 'with --action=repair - keep this members data' -r
complete -c mdcadm -l listed-only -d 'with --action=repair - only the ranges that --detail lists'
complete -c mdcadm -l continue-without -d 'two nodes, no witness - go on alone; NODE must be powered off' -r
complete -c mdcadm -l init-quorum-disk -d 'format a device or file as the clusters witness'
complete -c mdcadm -l admit -d 'let NODE vote again after it lost its state' -r
complete -c mdcadm -l failover -d 'keep an array and its services on a working node'
complete -c mdcadm -l mount -d 'with --failover - the mount point, or auto for all mounted volumes' -r
complete -c mdcadm -l mount-options -d 'with --failover - mount options, as in fstab' -r
complete -c mdcadm -l drop-mount -d 'with --failover - give up the mount on DIRECTORY; repeatable' -r
complete -c mdcadm -l unit -d 'with --failover - a service, timer, socket or path unit; repeat it, in starting order' -r
complete -c mdcadm -l guest -d 'with --failover - a guest that starts first; repeat it, in order' -r
complete -c mdcadm -l libvirt -d 'with --failover - protect every guest with a disk on its arrays'
complete -c mdcadm -l address -d 'with --failover - a floating address, such as 192.0.2.10/24; repeatable' -r
complete -c mdcadm -l interface -d 'with --failover - the interface for --address' -r
complete -c mdcadm -l candidates -d 'with --failover - only these nodes, not all voters' -r
complete -c mdcadm -l with-array -d 'with --failover - an array that moves with it, as ARRAY or ARRAY -DIRECTORY; repeatable' -r
complete -c mdcadm -l reboot -d 'with --failover - a host reboots itself if it is fenced or cannot stop the services'
complete -c mdcadm -l no-reboot -d 'undo --reboot'
complete -c mdcadm -l failover-move -d 'move guests, or an array and all its services, to a node'
complete -c mdcadm -l owner-only -d 'with --failover-move - let the node change LVM and install guests, and move no guest'
complete -c mdcadm -l cold -d 'with --failover-move or --drain - shut guests down instead of migrating them'
complete -c mdcadm -l failover-suspend -d 'leave the failover as it is, even if its services fail'
complete -c mdcadm -l failover-resume -d 'start a guest, or resume a failover that is suspended, stopped or has given up'
complete -c mdcadm -l failover-stop -d 'shut a guest down, or stop the services of a failover and deactivate its arrays'
complete -c mdcadm -l failover-remove -d 'stop the services and undo --failover; the data stays'
complete -c mdcadm -l drain -d 'move services off NODE, and keep them off' -r
complete -c mdcadm -l undrain -d 'let services run on NODE again; none moves back by itself' -r
complete -c mdcadm -l clear-failures -d 'forget that a start or a fence has failed on NODE' -r
complete -c mdcadm -l setup -d 'set up a new cluster on the listed hosts, over ssh'
complete -c mdcadm -l add-node -d 'add HOST to this nodes cluster, over ssh' -r
complete -c mdcadm -l remove-node -d 'remove NODE from the cluster, over ssh' -r
complete -c mdcadm -l witness -d 'with --setup - a blank quorum disk, or etcds URLs' -r
complete -c mdcadm -l sites -d 'with --setup - the disks at each site, as SITE=GLOB,...' -r
complete -c mdcadm -l fence-agent -d 'with --setup - a fence agent, as NAME,KEY=VALUE...' -r
complete -c mdcadm -l short-timings -d 'with --setup - fence sooner, but tolerate shorter pauses'
complete -c mdcadm -l yes -d 'carry out the plan without asking; optional cures need --fix'
complete -c mdcadm -l fail -d 'mark the listed devices faulty'
complete -c mdcadm -l remove -d 'remove faulty or spare devices from an array'
complete -c mdcadm -l add -d 'add devices to an array, as members or spares'
complete -c mdcadm -l add-spare -d 'add the listed devices as spares'
complete -c mdcadm -l re-add -d 're-add failed or removed members'
complete -c mdcadm -l replace -d 'replace the listed devices with spares'
complete -c mdcadm -l with -d 'spares to use for --replace, in the same order'
complete -c mdcadm -l write-mostly -d 'avoid reading from the listed devices'
complete -c mdcadm -l protected-cache -d 'leave this disks write cache on - it survives a power cut' -r
complete -c mdcadm -l volatile-cache -d 'undo --protected-cache, and switch the members cache off' -r
complete -c mdcadm -l nofailfast -d 'clear failfast on the listed devices'
complete -c mdcadm -l level -d 'raid1 or raid10' -x -a 'raid1 raid10'
complete -c mdcadm -l raid-devices -d 'number of active devices' -r
complete -c mdcadm -l spare-devices -d 'number of spares' -r
complete -c mdcadm -l chunk -d 'chunk size of raid10, in KiB or with K, M' -r
complete -c mdcadm -l layout -d 'layout of raid10 - n2, n3, ...' -x -a 'n2'
complete -c mdcadm -l size -d 'space used on each device, in KiB or with K, M, G, T' -r
complete -c mdcadm -l data-offset -d 'where data begins on each device' -r
complete -c mdcadm -l assume-clean -d 'skip the initial resync - the members are identical'
complete -c mdcadm -l bitmap -d 'internal (default), clustered (the same) or none' -x -a 'internal clustered none'
complete -c mdcadm -l bitmap-chunk -d 'amount of data covered by one bitmap bit' -r
complete -c mdcadm -l consistency-policy -d 'bitmap or resync' -x -a 'bitmap'
complete -c mdcadm -l nodes -d 'number of nodes with a bitmap' -r
complete -c mdcadm -l home-cluster -d 'name of the cluster' -r
complete -c mdcadm -l backup-file -d 'backup file for a reshape' -r
complete -c mdcadm -l invalid-backup -d 'continue although the backup file is invalid'
complete -c mdcadm -l freeze-reshape -d 'assemble without continuing a reshape'
complete -c mdcadm -l metadata -d 'superblock version - 1.2' -x -a '1.2'
complete -c mdcadm -l name -d 'name of the array, snapshot or new cluster' -r
complete -c mdcadm -l uuid -d 'UUID of the array' -r
complete -c mdcadm -l scan -d 'act on all arrays of the cluster'
complete -c mdcadm -l config -d 'configuration file, or a directory of *.conf files' -r
complete -c mdcadm -l daemonise -d 'run in the background'
complete -c mdcadm -l force -d 'override safety checks; data can be lost'
complete -c mdcadm -l update -d 'change a field of the superblocks' -r
complete -c mdcadm -l no-degraded -d 'do not start arrays with missing members'
complete -c mdcadm -l auto -d 'create device nodes' -r
complete -c mdcadm -l symlinks -d 'create links to device nodes' -r
complete -c mdcadm -l test -d 'report the state in the exit code; with --monitor, send a test alert'
complete -c mdcadm -l mail -d 'send alerts to this mail address' -r
complete -c mdcadm -l program -d 'run this program for each event' -r
complete -c mdcadm -l increment -d 'percentage between RebuildNN events' -r
complete -c mdcadm -l delay -d 'polling interval in seconds' -r
complete -c mdcadm -l oneshot -d 'check once and exit'
complete -c mdcadm -l pid-file -d 'file for the process id' -r
complete -c mdcadm -l syslog -d 'also report events to syslog'
complete -c mdcadm -l everywhere -d 'send alerts from every node, not only the writer'
complete -c mdcadm -l retry-on-error -d 'repeat a faults alert if the program exits with any error'
complete -c mdcadm -l no-sharing -d 'do not move spares between arrays'
complete -c mdcadm -l brief -d 'ARRAY lines only'
complete -c mdcadm -l export -d 'KEY=value lines'
complete -c mdcadm -l no-devices -d 'no devices= in ARRAY lines'
complete -c mdcadm -l prefer -d 'with --failover - the preferred nodes, best first' -r
complete -c mdcadm -l homehost -d 'host prefix for a new arrays name' -r
complete -c mdcadm -l offroot -d 'ignored, as in mdadm'
complete -c mdcadm -l json -d 'print JSON'
complete -c mdcadm -l accept-risk -d 'override a refusal for this array or address; repeatable' -r
complete -c mdcadm -l dry-run -d 'show what a change would do, without making it'
complete -c mdcadm -l verbose -d 'print more detail'
complete -c mdcadm -l quiet -d 'omit informational messages'
complete -c mdcadm -l socket -d 'control socket of the daemon' -r
complete -c mdcadm -l help -d 'general help, or help for the preceding verb'
complete -c mdcadm -l help-options -d 'list all options'
complete -c mdcadm -l version -d 'print the version'
