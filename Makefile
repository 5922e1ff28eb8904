# mdcluster: `make` lists what can be done here.
NEW_ENOUGH := import sys; sys.exit(sys.version_info < (3, 15))
# Under sudo, python3 is often the system's older one.
PYTHON ?= $(shell python3 -c '$(NEW_ENOUGH)' 2>/dev/null && echo python3 || echo python3.15)
VENV   := .venv
BIN    := $(VENV)/bin
READY  := $(VENV)/.ready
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

NEED_TOOLS := tests/suites/need-tools.sh

.DEFAULT_GOAL := help
.PHONY: help demo test generated clean bench vm-bench plot deb upgrade-check install install-host uninstall install-venv

help:
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-15s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: $(READY) ## three daemons, a RAID1, a resync taken over, a failover: watch it (under 1 min)
	@$(BIN)/python -m tests.demo

test: $(READY) ## lint, unit tests, simulated clusters and real daemons (SUITE=list shows the other tests)
	@$(BIN)/python -m tests.suites $(SUITE)

generated: $(READY) ## rewrite the pages, completions and diagrams that derive from the source
	$(BIN)/python -m mdcluster.tools.pages
	$(BIN)/python -m tests.diagrams
	$(BIN)/python -m tests.man_markdown

bench: $(READY) ## the figures of docs/reference/PERFORMANCE.md that need no test host
	@$(NEED_TOOLS) fio:fio qemu-nbd:qemu-utils
	$(BIN)/python -m tests.bench

vm-bench: $(READY) ## those of real kernels (UML=1, KERNEL=6.1, ROUNDS=5, FIGURE=resync, PEERS=none)
	@$(BIN)/python -m tests.suites --only-tools lab
	@$(NEED_TOOLS) corosync:corosync dlm_controld:dlm-controld fio:fio
	$(if $(UML),MDCLUSTER_VM_ACCEL=uml TMPDIR=/dev/shm) $(if $(DEBIAN),MDCLUSTER_VM_DEBIAN=$(DEBIAN)) $(BIN)/python -m tests.vm.bench \
		$(addprefix --kernel ,$(or $(KERNEL),$(if $(UML),6.1))) $(addprefix --rounds ,$(ROUNDS)) \
		$(addprefix --figure ,$(FIGURE)) $(addprefix --peers ,$(PEERS))

plot: $(READY) ## measure and redraw docs/reference/scale.svg
	@$(BIN)/python -c 'import matplotlib' 2>/dev/null \
		|| $(BIN)/pip install --disable-pip-version-check --quiet --editable '.[plot]'
	$(BIN)/python -m tests.bench --part scale --part nodes --json \
		| $(BIN)/python -m tests.bench.plot - docs/reference/scale.svg

deb: ## the Debian package for hosts that have PYTHON at the same path, in dist/
	@$(NEED_TOOLS) dh:debhelper g++:build-essential
	@$(CHECK_PYTHON)
	PYTHON='$(PYTHON)' debian/build-package dist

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

$(READY): setup.cfg pyproject.toml
	@$(CHECK_PYTHON)
	@# A second Python over the first would mix their libraries.
	$(BIN)/python -c '$(NEW_ENOUGH)' 2>/dev/null && test -x $(BIN)/pip || $(PYTHON) -m venv --clear $(VENV)
	@# Compiling every module of every package would take longer than the installation.
	@PIP_COMPILE=false $(BIN)/pip install --disable-pip-version-check --editable '.[dev]' >$(VENV)/install.log 2>&1 \
		|| { cat $(VENV)/install.log; exit 1; }
	@touch $@
