# mdcluster: `make help` lists what can be done here.
NEW_ENOUGH := import sys; sys.exit(sys.version_info < (3, 15))
# Under sudo, python3 is often the system's older one.
PYTHON ?= $(shell python3 -c '$(NEW_ENOUGH)' 2>/dev/null && echo python3 || echo python3.15)
VENV   := .venv
BIN    := $(VENV)/bin
READY  := $(VENV)/.ready
SEEDS  ?= 1000
WALK_S ?= 1200
VM_RESULTS ?= .vm-results.jsonl
JOBS   ?= $(shell nproc)
PREFIX ?= /opt/mdcluster
SETTINGS := /etc/mdcluster.toml
STAGE  := build/stage

CHECK_PYTHON = $(PYTHON) -c '$(NEW_ENOUGH)' \
	|| { echo 'Python 3.15 or newer is needed: make PYTHON=/path/to/python3.15' >&2; exit 1; }

COMMANDS := mdclusterd mdcadm mdcinspect
HOST_FILES = $(PYTHON) -B -m mdcluster.hostfiles --root '$(DESTDIR)/'
# The version in PREFIX, if any. Its interpreter is not asked, as a change of Python breaks that.
INSTALLED = $(patsubst mdcluster-%.dist-info,%,$(notdir $(wildcard $(PREFIX)/lib/python*/site-packages/mdcluster-*.dist-info)))

# Daemons and commands that are compiled anew at each start need twice as long for it.
unexport PYTHONDONTWRITEBYTECODE
# An ordinary user's PATH lacks mdadm.
export PATH := $(PATH):/usr/sbin:/sbin

.DEFAULT_GOAL := help
.PHONY: check vm-core test-extended extended-tools
.PHONY: help demo test lint unit scenarios planted cluster walk copy-walk sim bench plot fuzz tools clean
.PHONY: generated vm vm-smoke vm-soak vm-tools lab install install-host uninstall vm-bench

# `make help` prints the targets in this order. Any other target with a `##` comment comes last.
HELP_TOPICS := \
	'Everyday: demo check test lint unit scenarios cluster sim generated clean' \
	'Longer tests: test-extended soak fuzz' \
	'The simulator: planted forecasts sim-soak coverage' \
	'Random walks: walk copy-walk pool-walk pairs kernel-walk kernel-pairs' \
	'Guests with real kernels: vm-core vm vm-smoke vm-fixed vm-counts vm-soak lab' \
	'Figures and pictures: bench vm-bench plot screenshot' \
	'Installation: deb upgrade-check install install-host uninstall' \
	'Tools for the tests: tools extended-tools vm-tools'

help: ## this list
	@printf '%s\n' $(HELP_TOPICS) | awk -F ':.*## ' ' \
		function show(name) { printf "  %-16s%s\n", name, text[name]; delete text[name] } \
		FILENAME != "-" { if (/^[a-z-]+:.*## /) text[$$1] = $$2; next } \
		{ split($$0, topic, ": "); print topic[1] ":"; count = split(topic[2], names, " "); \
			for (i = 1; i <= count; i++) show(names[i]); print "" } \
		END { print "Other:"; for (name in text) show(name) }' $(MAKEFILE_LIST) -

demo: $(READY) ## three daemons, a RAID1, a resync taken over, a failover: watch it (under 1 min)
	@$(BIN)/python -m tests.demo

# Parts that share the cores, the longest first. Some also wait, so there is one job more than cores.
TOGETHER := --no-print-directory --output-sync=target --jobs $(shell expr $(JOBS) + 1)
CHECKS := check-scenarios lint check-seeds
# Each part collects only its own tests, whereas every worker of xdist would collect them all.
DISK_FOLDERS := md members metadata
UNIT_FOLDERS := failover tools $(DISK_FOLDERS)
UNIT_PARTS := $(addprefix unit-,rest $(UNIT_FOLDERS))
QUICK := -m 'not extended and not soak'
EXTENDED := -m 'extended and not soak'
PLANTED_SCENARIOS := tests/scenarios/planted
.PHONY: $(CHECKS) $(UNIT_PARTS) test-without-cluster soak soak-tests coverage vm-fixed vm-counts uml-tools

check: $(READY) ## lint, types, scenarios and some seeds (1 min)
	@$(MAKE) $(TOGETHER) $(CHECKS)

test: test-without-cluster ## also the unit tests and real daemons; no root, QEMU or services (5 min)
	$(CLUSTER) $(QUICK)

test-without-cluster: tools $(READY)
	@$(MAKE) $(TOGETHER) unit-rest lint check-scenarios $(UNIT_PARTS) $(CHECKS)

check-scenarios: $(READY)
	@$(PYTEST) $(QUICK) tests/scenarios $(addprefix --ignore=,$(PLANTED_SCENARIOS))

check-seeds: $(READY)
	$(BIN)/python -m tests.sim.run --seeds 20 --no-floors --jobs $(JOBS)

$(addprefix unit-,$(UNIT_FOLDERS)): unit-%: $(READY)
	$(if $(filter $(DISK_FOLDERS),$*),,$(IN_MEMORY)) $(PYTEST) $(QUICK) tests/unit/$*

unit-rest: $(READY)
	$(IN_MEMORY) $(PYTEST) $(QUICK) tests/unit $(addprefix --ignore=tests/unit/,vm $(UNIT_FOLDERS))

# Every seed and length is fixed, so that a commit's verdict does not depend on luck.
test-extended: $(READY) ## what CI adds to `make test` (VM=vm: all guests)
	@$(MAKE) --no-print-directory --jobs 2 seeds-fixed extended-real

# The simulator uses the CPU time that the installation, the real daemons and guests spend waiting.
.PHONY: seeds-fixed extended-real kernel-walk-lane beside-kernel-walk beside-guests extended-units
ALONE := env -u MAKEFLAGS $(MAKE) --no-print-directory JOBS=$(JOBS)
seeds-fixed:
	nice -n 19 $(ALONE) sim SEEDS=200
	nice -n 19 $(ALONE) forecasts SEEDS=400

# The test hosts leave about one core free.
extended-real:
	$(ALONE) extended-tools uml-tools
	$(CLUSTER) $(EXTENDED)
	$(ALONE) --jobs 2 --output-sync=recurse kernel-walk-lane beside-kernel-walk
	$(ALONE) --jobs 2 --output-sync=recurse beside-guests $(or $(VM),vm-fixed) extended-units

kernel-walk-lane:
	$(ALONE) kernel-walk-fixed

beside-kernel-walk:
	nice -n 19 $(BIN)/pytest -q -m 'not soak' $(PLANTED_SCENARIOS)

# The simulator's planted bugs test only its checkers, and are left to `make soak`.
beside-guests:
	$(ALONE) copy-walk pool-walk-fixed pairs-fixed WALK_SEED=1 WALK_STEPS=60
	nice -n 19 $(BIN)/pytest -q -m 'not soak' -k 'not is_caught' tests/sim

extended-units:
	nice -n 19 env $(PYTEST) tests/unit tests/scenarios $(EXTENDED)

# `make test` and `make test-extended` in one. Whatever only computes runs in the time that the rest
# spends waiting. The simulator's seeds include those of `make check`.
.PHONY: ci ci-simulated ci-real
ci: tools $(READY)
	@$(MAKE) --no-print-directory --jobs 2 ci-simulated ci-real

ci-simulated:
	nice -n 19 $(ALONE) lint check-scenarios seeds-fixed

ci-real:
	$(ALONE) $(TOGETHER) $(UNIT_PARTS)
	$(CLUSTER) $(QUICK)
	$(ALONE) extended-real

SOAK_SEED := $(or $(SEED),$(shell shuf -i 1-99999999 -n 1))
SOAK := sim-soak forecast-soak SEEDS=4000 FIRST=$(SOAK_SEED) planted soak-tests cluster DELAYS=$(SOAK_SEED) \
	walk copy-walk pool-walk pairs WALK_S=360 WALK_SEED=$(SOAK_SEED) vm-smoke vm-counts VM_SEED=$(SOAK_SEED)

soak: ## new seeds, random delays and guests, the tests marked `soak` (135 min; SEED=n: again)
	@echo 'the seed of every part: make soak SEED=$(SOAK_SEED)'
	$(MAKE) --no-print-directory --keep-going --jobs 1 $(SOAK)

# pytest exits with 5 if no test has the mark. Each `--setup` starts many interpreters, which the
# real-time daemons of other tests would starve.
soak-tests: extended-tools deb-tools $(READY)
	$(UNIT) tests/scenarios tests/sim -m soak || [ $$? = 5 ]
	$(CLUSTER) -m soak -k 'not test_setup.py' || [ $$? = 5 ]
	$(CLUSTER) -m soak -k test_setup.py $(SPREAD)

coverage: $(READY) ## the branches of mdcluster/core/ that neither SEEDS=1000 nor a scenario reaches
	@$(BIN)/python -c 'import coverage' 2>/dev/null \
		|| $(BIN)/pip install --disable-pip-version-check --quiet 'coverage >= 7.19'
	$(BIN)/python -m tests.core_coverage --seeds $(SEEDS) --jobs $(JOBS)

SPREAD := -n $(JOBS) --dist worksteal
# These tests also wait, so they get more processes than there are cores.
WORKERS := -n $(shell expr $(JOBS) \* 3) --maxprocesses 24 --dist worksteal
# With the padding, malloc reuses the buffers of disk images instead of faulting each one in.
PYTEST := MALLOC_TOP_PAD_=67108864 $(BIN)/pytest -q -o tmp_path_retention_policy=failed
UNIT := $(PYTEST) $(SPREAD) tests/unit
# The cluster tests write 7 GiB. On one disk, that can delay a journal or a quorum disk for longer
# than their short leases. So they use /dev/shm if it has 1 GiB free per core and is not noexec.
# The unit tests of drivers and formats stay on a disk, which checks the alignment of direct I/O.
IN_MEMORY = $(shell findmnt -bno AVAIL,OPTIONS /dev/shm | tail -1 | awk '$$1 > $(JOBS) * 2^30 && !/noexec/ {print "TMPDIR=/dev/shm"}')
CLUSTER = $(IN_MEMORY) $(BIN)/pytest -q $(WORKERS) -o tmp_path_retention_policy=failed tests/cluster
WALK = $(if $(WALK_STEPS),--steps $(WALK_STEPS),--seconds $(WALK_S)) $(if $(WALK_SEED),--seed $(WALK_SEED))
# Tests of several guests need all cores, so only those of one guest run side by side.
SIDE_BY_SIDE := -n $(JOBS) --maxprocesses 4 --dist loadgroup
ifdef UML
export MDCLUSTER_VM_ACCEL := uml
KERNEL ?= 6.1
endif
ifdef DEBIAN
export MDCLUSTER_VM_DEBIAN := $(DEBIAN)
endif
IN_GUESTS := MDCLUSTER_VM_KERNEL=$(KERNEL) MDCLUSTER_VM_SEED=$(VM_SEED) MDCLUSTER_VM_AREA='$(AREA)' \
	$(BIN)/pytest --instafail
# The guest tests with this mark that have not passed yet. A failure among the first does not stop the others.
resume = export MDCLUSTER_VM_RESULTS='$(VM_RESULTS)' MDCLUSTER_VM_AGAIN=$(AGAIN); \
	$(IN_GUESTS) -v -m '$1 and small' $(SIDE_BY_SIDE) tests/vm; first=$$?; \
	[ $$first -le 1 ] && $(IN_GUESTS) -v -m '$1 and not small' --durations=12 tests/vm && exit $$first

lint: $(READY) ## formatting, linter, strict types, layers
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	@rm -rf $(VENV)/typed && mkdir -p $(VENV)/typed/mdcluster
	@ln -sr mdcluster/* daemon tools $(VENV)/typed/mdcluster/
	$(BIN)/mypy
	cd $(VENV)/typed && ../bin/lint-imports --no-cache $(CURDIR)/setup.cfg

unit: extended-tools $(READY) ## pure functions, codecs, formats, drivers
	$(UNIT) -m 'not soak'

scenarios: $(READY) ## several cores, step by step (REWRITE=1 rewrites what they print)
	$(BIN)/pytest -q $(SPREAD) tests/scenarios $(if $(REWRITE),--rewrite)

planted: $(READY) ## bugs put into the core on purpose: the simulator or a scenario must catch each
	$(BIN)/pytest -q $(SPREAD) -m 'not soak' tests/sim $(PLANTED_SCENARIOS)

cluster: extended-tools $(READY) ## real daemons, real sockets, real files (DELAYS=seed or random: delay the daemons)
	$(if $(DELAYS),MDCLUSTER_TEST_DELAYS=$(DELAYS)) $(CLUSTER) -m 'not soak'

walk: $(READY) ## WALK_S=1200 seconds of random commands and faults on real daemons (WALK_SEED=n: again)
	$(BIN)/python -m tests.walk $(WALK)

copy-walk: $(READY) ## the same with damaged disks and mistakes: no block may lose its last good copy
	$(BIN)/python -m tests.walk.copies $(WALK)

.PHONY: pool-walk pool-walk-fixed
pool-walk: $(READY) ## an administrator's work on guests, between crashes and absences of their hosts
	$(IN_MEMORY) $(BIN)/python -m tests.walk.pool $(WALK)

pool-walk-fixed: $(READY)
	$(IN_MEMORY) $(BIN)/python -m tests.walk.pool --seed 1 --steps 10

.PHONY: pairs pairs-fixed kernel-pairs
PAIRS = $(BIN)/python -m tests.walk.pairs $(if $(WALK_SEED),--seed $(WALK_SEED))
pairs: $(READY) ## every lasting state with every event, and 100 triples (20 min; WALK_SEED=n: again)
	$(IN_MEMORY) $(PAIRS) --triples 100

kernel-pairs: uml-tools $(READY) ## those pairs on the kernel driver that have not passed yet (hours)
	$(PAIRS) --kernel uml --results .pairs-results.jsonl

pairs-fixed: $(READY)
	$(IN_MEMORY) $(PAIRS) --seed 1 --clusters 3 --states trusting_last recovering degraded \
		--events replace_first kill_user late_write --layouts raid1x3-shared raid10x4-shared

.PHONY: kernel-walk kernel-walk-fixed oracle-fixed
STORMS = $(BIN)/python -m tests.walk.storms --seconds $(WALK_S) $(if $(WALK_SEED),--seed $(WALK_SEED))
kernel-walk: uml-tools $(READY) ## both walks and the storms on the kernel driver, and 500 steps against plain md
	$(BIN)/python -m tests.walk --kernel uml $(WALK)
	$(BIN)/python -m tests.walk.copies --kernel uml $(WALK)
	$(STORMS) flap
	$(STORMS) storm
	$(BIN)/python -m tests.walk.oracle --steps 90 --seed 55123
	$(BIN)/python -m tests.walk.oracle --steps 300 $(if $(WALK_SEED),--seed $(WALK_SEED))
	$(BIN)/python -m tests.walk.oracle --steps 200 --hosts 2 $(if $(WALK_SEED),--seed $(WALK_SEED))

# The oracle's one guest leaves a core for the embedded driver's walk.
kernel-walk-fixed: uml-tools $(READY)
	$(BIN)/python -m tests.walk.copies --kernel uml --steps 25 --seed 11
	@$(MAKE) $(TOGETHER) oracle-fixed walk WALK_SEED=1 WALK_STEPS=30

oracle-fixed: $(READY)
	$(BIN)/python -m tests.walk.oracle --steps 30 --seed 1

sim: $(READY) ## SEEDS=N simulated clusters, or REPLAY=seed to see one in words
	$(BIN)/python -m tests.sim.run $(if $(REPLAY),--replay $(REPLAY),--seeds $(SEEDS))

.PHONY: forecasts forecast-soak sim-soak
forecasts: $(READY) ## the forecast against SEEDS=N simulated losses, or REPLAY=seed to see one
	$(BIN)/python -m tests.sim.forecasts $(if $(REPLAY),--replay $(REPLAY),--seeds $(SEEDS) --jobs $(JOBS))

forecast-soak: $(READY)
	$(BIN)/python -m tests.sim.forecasts --first $(or $(FIRST),random) --seeds 2000 --jobs $(JOBS)

sim-soak: SEEDS := 10000
sim-soak: $(READY) ## SEEDS=10000 from a random, printed seed (FIRST=n repeats a run)
	$(BIN)/python -m tests.sim.run --first $(or $(FIRST),random) --seeds $(SEEDS) --jobs $(JOBS)

# The upgrade tests build and install the packages of earlier releases, which use Debian's Python.
DIST_PACKAGES := /usr/lib/python3/dist-packages
EARLIER_PACKAGES_NEED := $(DIST_PACKAGES)/installer:pybuild-plugin-pyproject \
	$(foreach name,blinker msgpack prometheus_client rich setuptools tenacity tomlkit wheel zmq, \
		$(DIST_PACKAGES)/$(name):python3-$(subst _,-,$(name)))

vm: vm-tools deb-tools $(READY) ## the guest tests that have not passed on this code (AREA=gates, KERNEL=6.12, UML=1, DEBIAN=13, AGAIN=1)
	@tests/need-tools.sh corosync:corosync dlm_controld:dlm-controld multipathd:multipath-tools lvm:lvm2 \
		lvmlockd:lvm2-lockd mkfs.gfs2:gfs2-utils cryptsetup:cryptsetup-bin \
		pacemakerd:pacemaker crm_resource:pacemaker-cli-utils pcs:pcs \
		/lib/systemd/system/libvirtd.service:libvirt-daemon-system virsh:libvirt-clients \
		sshd:openssh-server lintian:lintian sg_persist:sg3-utils debootstrap:debootstrap \
		pg_createcluster:postgresql mkinitramfs:initramfs-tools-core
	@tests/need-tools.sh $(EARLIER_PACKAGES_NEED)
	$(call resume,vm)

vm-core: vm-tools $(READY) ## the most telling guest test of each area (45 min)
	$(call resume,core)

vm-soak: vm-tools $(READY) ## ROUNDS=10 of every proof at random moments, both kernels (VM_SEED=n: again)
	MDCLUSTER_VM_ROUNDS=$(or $(ROUNDS),10) $(IN_GUESTS) -v -m proof tests/vm

vm-bench: vm-tools $(READY) ## the figures of real kernels (UML=1, KERNEL=6.1, ROUNDS=5, FIGURE=resync, PEERS=none)
	@tests/need-tools.sh corosync:corosync dlm_controld:dlm-controld fio:fio
	$(if $(UML),TMPDIR=/dev/shm) $(BIN)/python -m tests.vm.bench $(if $(KERNEL),--kernel $(KERNEL)) $(if $(ROUNDS),--rounds $(ROUNDS)) \
		$(addprefix --figure ,$(FIGURE)) $(addprefix --peers ,$(PEERS))

vm-smoke: vm-tools $(READY) ## a two-guest proof and a few other tests, drawn at random (VM_SEED=n: again)
	$(IN_GUESTS) -q -m 'smoke and small' $(SIDE_BY_SIDE) tests/vm
	$(IN_GUESTS) -v -m 'smoke and not small' tests/vm

vm-fixed: uml-tools $(READY) ## CI's sample: the kernel driver and the two-guest proofs, in User-Mode Linux
	MDCLUSTER_VM_ACCEL=uml MDCLUSTER_VM_KERNEL=6.1 MDCLUSTER_VM_SEED=1 \
		$(BIN)/pytest --instafail -v --durations=6 -m fixed tests/vm

vm-counts: uml-tools $(READY) ## the daemons' work with 2 and 16 arrays, in User-Mode Linux (5 min)
	MDCLUSTER_VM_ACCEL=uml MDCLUSTER_VM_KERNEL=6.1 $(BIN)/pytest --instafail -v tests/vm/test_many_arrays.py

lab: vm-tools $(READY) ## three such machines that stay, with a shell on each (KERNEL=6.1)
	@$(BIN)/python -m tests.vm.lab up $(if $(KERNEL),--kernel $(KERNEL))

bench: $(READY) ## the figures of docs/reference/PERFORMANCE.md
	@tests/need-tools.sh fio:fio qemu-nbd:qemu-utils
	$(BIN)/python -m tests.bench

plot: $(READY) ## measure and redraw docs/reference/scale.svg
	@$(BIN)/python -c 'import matplotlib' 2>/dev/null \
		|| $(BIN)/pip install --disable-pip-version-check --quiet --editable '.[plot]'
	$(BIN)/python -m tests.bench --part scale --part nodes --json \
		| $(BIN)/python -m tests.bench.plot - docs/reference/scale.svg

# atheris has no build for Python 3.15.
FUZZ_PYTHON ?= python3.14
FUZZ_BIN := $(VENV)/fuzz/bin
fuzz: $(READY) ## atheris on our parsers, with Python 3.14 (FUZZ_S=600 seconds in all; TARGET=wire for one)
	@$(FUZZ_BIN)/python -c 'import atheris' 2>/dev/null || { $(FUZZ_PYTHON) -m venv $(VENV)/fuzz \
		&& $(FUZZ_BIN)/pip install --disable-pip-version-check --quiet --ignore-requires-python --editable '.[fuzz]'; }
	$(FUZZ_BIN)/python -m tests.fuzz $(if $(FUZZ_S),--seconds $(FUZZ_S)) $(TARGET)

tools: ## the tools of `make test`: installed as root or through sudo, else named
	@tests/need-tools.sh mdadm:mdadm nbdinfo:libnbd-bin strace:strace man:man-db cpio:cpio

extended-tools: tools ## those of the tests that are marked `extended`, likewise
	@tests/need-tools.sh qemu-io:qemu-utils \
		fence_dummy:fence-agents etcd:etcd-server etcdctl:etcd-client openssl:openssl \
		promtool:prometheus ocf-tester:resource-agents xmllint:libxml2-utils

uml-tools:
	@tests/need-tools.sh busybox:busybox-static depmod:kmod dmsetup:dmsetup mke2fs:e2fsprogs \
		setpriv:util-linux mdadm:mdadm udevadm:udev fence_dummy:fence-agents \
		cc:gcc gencat:libc6-dev

vm-tools: uml-tools ## the tools of the vm tier, likewise
	@tests/need-tools.sh qemu-system-x86_64:qemu-system-x86 systemctl:systemd \
		/usr/lib/ocf/resource.d/heartbeat/Raid1:resource-agents \
		mkfs.ocfs2:ocfs2-tools iscsistart:open-iscsi tgtd:tgt

$(READY): setup.cfg pyproject.toml
	@$(CHECK_PYTHON)
	@# A second Python over the first would mix their libraries.
	$(BIN)/python -c '$(NEW_ENOUGH)' 2>/dev/null && test -x $(BIN)/pip || $(PYTHON) -m venv --clear $(VENV)
	@# Compiling every module of every package would take longer than the installation.
	@PIP_COMPILE=false $(BIN)/pip install --disable-pip-version-check --editable '.[dev]' >$(VENV)/install.log 2>&1 \
		|| { cat $(VENV)/install.log; exit 1; }
	@touch $@

generated: $(READY) ## docs/reference/MDADM.md, the page mdcadm(8) and completions, from the table of options; state diagrams; docs/man/*.md
	$(BIN)/python -m mdcluster.tools.pages
	$(BIN)/python -m tests.diagrams
	$(BIN)/python -m tests.man_markdown

.PHONY: screenshot
screenshot: $(READY) ## redraw the README's picture from `mdcadm --watch` in a sandbox
	$(BIN)/python -m tests.watch_picture

.PHONY: deb deb-tools
deb: deb-tools ## the Debian package for hosts that have PYTHON at the same path, in dist/
	@$(CHECK_PYTHON)
	PYTHON='$(PYTHON)' debian/build-package dist

deb-tools:
	@tests/need-tools.sh dh:debhelper g++:build-essential

.PHONY: upgrade-check install-venv
PIP_INSTALL := -m pip install --disable-pip-version-check --quiet '.[etcd,luks]'
upgrade-check: ## as root: list the cures that this host needs before install; it changes only build/
	@$(CHECK_PYTHON)
	rm -rf build
	$(PYTHON) -m venv $(STAGE)
	$(STAGE)/bin/python $(PIP_INSTALL)
	@$(STAGE)/bin/python -I -m mdcluster.upgrade_check --config '$(SETTINGS)' --installed '$(INSTALLED)'

# venv would keep the links to an earlier Python. The stage's libraries are copied before those
# links change, so that the commands work even if pip then fails.
LIBRARIES = lib/python$(shell $(PYTHON) -c 'import sysconfig; print(sysconfig.get_python_version())')
install-venv: upgrade-check
	if [ -e $(PREFIX)/pyvenv.cfg ] && [ ! -e $(PREFIX)/$(LIBRARIES) ]; then \
		rm -r $(STAGE)/$(LIBRARIES)/site-packages/pip* && cp -a $(STAGE)/$(LIBRARIES) $(PREFIX)/lib/; fi
	mkdir -p $(PREFIX)/bin
	for name in python python3; do ln -sf "$$(realpath $(STAGE)/bin/python)" $(PREFIX)/bin/$$name; done
	"$$(realpath $(STAGE)/bin/python)" -m venv $(PREFIX)
	rm -rf build
	$(PREFIX)/bin/python $(PIP_INSTALL)
	rm -rf $(filter-out $(PREFIX)/$(LIBRARIES)/%,$(wildcard $(PREFIX)/lib/python*/site-packages/mdcluster*))

install: install-venv ## on this host, as root: the package in PREFIX, its commands, what install-host has (see docs/guide/INSTALL.md)
	ln -sf $(addprefix $(PREFIX)/bin/,$(COMMANDS)) /usr/local/bin/
	$(MAKE) install-host
	-$(PREFIX)/bin/mdclusterd --protect-secrets

install-host: ## the unit and the udev rules of this host, as root (see docs/guide/INSTALL.md)
	$(HOST_FILES) --python $(PREFIX)/bin/python install

uninstall: ## what install has put on this host; its settings and /var/lib/mdcluster stay
	@$(if $(DESTDIR),,! systemctl --quiet is-active mdclusterd 2>/dev/null \
		|| { echo 'mdclusterd runs: first systemctl disable --now mdclusterd' >&2; exit 1; })
	rm -f $(addprefix $(DESTDIR)/usr/local/bin/,$(COMMANDS))
	$(HOST_FILES) uninstall
	$(if $(filter /opt/mdcluster,$(PREFIX)),rm -rf $(DESTDIR)$(PREFIX),@echo 'left, as it may hold more: $(PREFIX)')

clean: ## remove what was built here
	rm -rf $(VENV) build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
