"""The command line of `mdclusterd`, which runs in the foreground and logs to standard error."""

import argparse
import asyncio
import errno
import gc
import json
import logging
import os
import signal
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from mdcluster.config.clusterips import (
    CLUSTER_FILE,
    ClusterFile,
    NodeLine,
    find_own_line,
    load_cluster_file,
)
from mdcluster.config.errors import ConfigError, IdentityError, NoAddressError, StateInUseError
from mdcluster.config.keystore import load_key_pair
from mdcluster.config.localhost import local_hosts
from mdcluster.config.settings import SETTINGS_FILE, Settings, load_settings
from mdcluster.control import checkup
from mdcluster.control.checkup import Topic
from mdcluster.control.errors import SocketInUseError
from mdcluster.control.json_records import to_json
from mdcluster.daemon import secret_files
from mdcluster.daemon.checks.advice import advice
from mdcluster.daemon.checks.config import configuration_findings, witness_findings
from mdcluster.daemon.keys import print_key
from mdcluster.daemon.resources import tune_process
from mdcluster.errors import MdclusterError
from mdcluster.fence.build import check_agent_node_names, describe_fencing
from mdcluster.fence.process import LockError
from mdcluster.fence.watchdog.device import WatchdogError, configured_watchdog
from mdcluster.formatting import plural
from mdcluster.host.sdnotify import SystemdNotifier
from mdcluster.mesh.errors import MeshError
from mdcluster.mesh.resolve import listen_address, resolve
from mdcluster.mesh.tcp import missing_address_warnings
from mdcluster.runtime.journal.store import StoreError
from mdcluster.runtime.observe import log_to_stderr
from mdcluster.version import VERSION

if TYPE_CHECKING:
    from mdcluster.daemon.service import Service

_UNSUPPORTED_ARCHITECTURES = ("ppc", "mips", "sparc", "alpha", "parisc")
_WOULD_NOT_START = "mdclusterd would not start"

EPILOG = """\
signals:
  SIGTERM          transfer the writer role, stop the arrays and exit; kernel arrays
                   in use keep running, and without a new daemon the host is fenced
  SIGINT           the same, but announce a restart: the next daemon has 60 s to start
  SIGHUP           reload the configuration; a file with errors is ignored

exit codes:
  0   stopped cleanly
  1   configuration error, or failed self-test
  2   wrong options, or the state directory is in use
  3   the state directory is not usable, or damaged
  4   the address is not available
  5   the control socket is not available
  6   the state directory is full
  7   the watchdog is missing or unusable
  8   --check found a danger that needs a cure
  70  internal or md driver error
"""

EXIT_CONFIG = 1
EXIT_STATE_IN_USE = 2
EXIT_STATE_UNUSABLE = 3
EXIT_ADDRESS_UNUSABLE = 4
EXIT_CONTROL_SOCKET = 5
EXIT_STATE_FULL = 6
EXIT_WATCHDOG = 7
EXIT_DANGER = 8  # only from `--check`
EXIT_INTERNAL_ERROR = 70  # EX_SOFTWARE of sysexits.h

_ERROR_CODES: tuple[tuple[type[Exception], int], ...] = (
    (StateInUseError, EXIT_STATE_IN_USE),
    (LockError, EXIT_STATE_IN_USE),
    (IdentityError, EXIT_STATE_UNUSABLE),
    (StoreError, EXIT_STATE_UNUSABLE),
    (NoAddressError, EXIT_ADDRESS_UNUSABLE),
    (ConfigError, EXIT_CONFIG),
    (WatchdogError, EXIT_WATCHDOG),
    (MeshError, EXIT_ADDRESS_UNUSABLE),
    (SocketInUseError, EXIT_CONTROL_SOCKET),
)


def parser() -> argparse.ArgumentParser:
    made = argparse.ArgumentParser(
        prog="mdclusterd",
        usage="%(prog)s [OPTION...]",
        description="Keep Linux md arrays on shared disks consistent across all nodes.\n"
        "mdcadm --setup configures this daemon on each host, and systemd runs it.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    made.add_argument("--version", action="version", version=f"mdclusterd {VERSION}")

    add = made.add_argument_group("try it out").add_argument
    add("--sandbox", metavar="DIR", help="run a trial cluster of three nodes in DIR; needs no root")
    add("--sites", action="store_true", help="with --sandbox: divide the cluster into two sites")

    add = made.add_argument_group("prepare this host, and exit").add_argument
    for option, text in (
        ("--check", "check this node's configuration"),
        ("--self-test", "test this kernel's md on loop devices; needs root"),
        ("--keygen", "print this node's key for clusterips, and create it first if there is none"),
        ("--rotate", "with --keygen: add a new key pair"),
        ("--json", "with --check, --keygen or --self-test: print JSON"),
    ):
        add(option, action="store_true", help=text)

    add = made.add_argument_group("run the daemon").add_argument
    add("--config", metavar="FILE", help=f"settings (default {SETTINGS_FILE})")
    add(
        "--clusterips", metavar="FILE", default=CLUSTER_FILE, help="node list (default %(default)s)"
    )
    add("--name", help="this node's name in clusterips (default: found by address)")
    add("--log-format", choices=("text", "json"), help="default: as in the settings")
    add(
        "--reset-timing",
        action="store_true",
        help="ignore the cluster's stored timings; stop every daemon first, then use it on all",
    )

    add = made.add_argument_group("internal, for mdcadm and the systemd units").add_argument
    for option, text in (
        ("--provision", "serve mdcadm --setup on standard input"),
        ("--evacuate", "migrate this host's guests if it is shutting down"),
        ("--guard-shutdown", "fail held I/O that keeps the host from going down"),
        ("--park-io", "keep held I/O off the CPU until a daemon runs"),
        ("--protect-secrets", "close this node's passwords and keys to other users"),
        ("--run-failover", "run the mounts, addresses and units of failovers"),
    ):
        add(option, action="store_true", help=text)
    return made


def main(argv: list[str] | None = None) -> int:
    args = parser().parse_args(argv)
    if args.sandbox is not None:
        alone = [f"--sandbox={args.sandbox}"]
        if args.sites:
            alone.append("--sites")
        if not args.sandbox or args != parser().parse_args(alone):
            parser().error("--sandbox takes a directory and no other option than --sites")
        return _sandbox(args.sandbox, sites=args.sites)
    if args.sites:
        parser().error("--sites needs --sandbox; a real cluster's sites are in its settings")
    if args.rotate and not args.keygen:
        parser().error("--rotate needs --keygen")
    if (machine := os.uname().machine).startswith(_UNSUPPORTED_ARCHITECTURES):
        text = f"{machine} is not supported; use an x86_64 or aarch64 host"
        return _report_error(ConfigError(text))
    if args.guard_shutdown or args.park_io:
        return _guard_shutdown(args) if args.guard_shutdown else _park_io(args)
    if args.evacuate:
        return _evacuate(args)
    if args.run_failover:
        return _run_failover()
    if args.protect_secrets:
        return _protect_secrets(args)
    if args.self_test:
        return _self_test(args)
    return _provision(args) if args.provision else _run_node(args)


def _run_node(args: argparse.Namespace) -> int:
    # A full collection stops a daemon of hundreds of arrays for about 0.1 s, so make them rare.
    gc.set_threshold(5000)
    settings_file = args.config or SETTINGS_FILE
    read_settings = partial(load_settings, settings_file, required=args.config is not None)
    try:
        settings = read_settings()
        if args.keygen:
            print_key(settings.paths.state_dir, rotate=args.rotate, as_json=args.json)
            return 0
        secrets = secret_files.node_secrets(settings, Path(settings_file))
        closed = [] if args.check else secret_files.close_to_others(secrets)
        file = load_cluster_file(args.clusterips)
        hosts = [address.host for node in file.nodes for address in node.addresses]
        check_agent_node_names(settings, (node.name for node in file.nodes))
        line = find_own_line(file, args.name, local_hosts(hosts) if args.name is None else ())
        load_key_pair(settings.paths.state_dir, line, args.clusterips)  # Report a bad key early.
    except MdclusterError as error:
        if args.check and args.json:
            _print_verdict(_WOULD_NOT_START, [], checkup.errors(Topic.SETTINGS, str(error)), [])
        return _report_error(error)
    if args.check:
        return _check(settings, file, line, args)
    tune_process()
    # These imports are slow, so they come after configuration errors have been reported.
    from mdcluster.daemon.access import refuse_open_access  # noqa: PLC0415
    from mdcluster.daemon.live_config import DaemonConfig  # noqa: PLC0415
    from mdcluster.daemon.service import Service  # noqa: PLC0415

    log_to_stderr(line.name, args.log_format or settings.log.format, settings.log.level)
    log = logging.getLogger("mdcluster.daemon")
    for path in closed:
        log.warning("%s", secret_files.closed_text(path))
    config = DaemonConfig(
        settings,
        Path(args.clusterips),
        file,
        line,
        read_settings,
        args.reset_timing,
        Path(settings_file),
    )
    try:
        refuse_open_access(settings, Path(settings_file), file, Path(args.clusterips))
        return asyncio.run(_serve(Service(config, SystemdNotifier())))
    except Exception as error:  # An uncaught bug would exit with 1, which means bad configuration.
        trace = None if isinstance(error, MdclusterError) else error
        log.critical("cannot start: %s", error, exc_info=trace)
        return exit_code(error)


def _check(settings: Settings, file: ClusterFile, me: NodeLine, args: argparse.Namespace) -> int:
    """Run `--check`. Return the exit code that a real start would give, or else `EXIT_DANGER` if
    there is a danger. Warnings do not change it."""
    from mdcluster.daemon.checks.dangers import find_dangers  # noqa: PLC0415  a slow import

    address_warnings, errors = asyncio.run(_check_addresses(file, me))
    try:
        configured_watchdog(settings.fence.watchdog, settings.timing)
    except WatchdogError as error:
        errors.insert(0, error)  # A real start fails on the watchdog before it binds addresses.
    settings_file, clusterips = Path(args.config or SETTINGS_FILE), Path(args.clusterips)
    dangers = find_dangers(settings, settings_file, file, clusterips, me)
    found = [*configuration_findings(settings, file, settings_file, clusterips)]
    found += witness_findings(settings, file)
    found += checkup.warnings(Topic.SETTINGS, *address_warnings)
    found = [finding for finding in found if finding not in dangers]
    if errors:
        code, verdict = exit_code(errors[0]), _WOULD_NOT_START
    elif dangers:
        code, verdict = EXIT_DANGER, "this node is not safe"
    else:
        code, verdict = 0, "mdclusterd can start"
    if dangers:
        verdict += f"; {plural(len(dangers), 'danger')} to cure"
    if found:
        verdict += f"; {plural(len(found), 'warning')} to act on"
    if args.json:
        found += [*dangers, *checkup.errors(Topic.HOST, *map(str, errors))]
        _print_verdict(verdict, [me.name], found, [*advice(settings)])
        return code
    rows = [f"this node: {me.name}", "nodes:", *_node_rows(file), *describe_fencing(settings)]
    print("\n".join(rows), flush=True)
    for kind, findings in (("warning", found), ("advice", advice(settings)), ("danger", dangers)):
        for finding in findings:
            print(f"mdclusterd: {kind}: {finding.text}", file=sys.stderr)
    for problem in errors:
        _report_error(problem)
    print(f"Verdict: {verdict}.")
    return code


def _print_verdict(
    verdict: str,
    examined: list[str],
    findings: list[checkup.Finding],
    advised: list[checkup.Finding],
) -> None:
    document = {"verdict": verdict, "examined": examined, "findings": findings, "advice": advised}
    print(json.dumps(to_json(document)))


def _node_rows(file: ClusterFile) -> list[str]:
    width = max(len(node.name) for node in file.nodes)
    rows = []
    for node in file.nodes:
        role = "spectator" if node.spectator else f"voter, priority {node.priority}"
        links = ", ".join(f"{address.host} port {address.port}" for address in node.addresses)
        preferred = " (preferred)" if node.preferred else ""
        site = f"; site {node.site}{preferred}" if node.site else ""
        rows.append(f"  {node.name:{width}}  {role:20}  {links}{site}")
    return rows


async def _check_addresses(
    file: ClusterFile, me: NodeLine
) -> tuple[list[str], list[MdclusterError]]:
    """Resolve all nodes' addresses. Return warnings, and errors for this node's own addresses."""
    named = [(node, address) for node in file.nodes for address in node.addresses]
    others = [address.host for node, address in named if node != me]

    async def lookup(node: NodeLine, host: str) -> tuple[str, ...]:
        return (await listen_address(host, others),) if node == me else await resolve(host)

    lookups = (lookup(node, address.host) for node, address in named)
    warnings, errors, own = list[str](), list[MdclusterError](), list[str]()
    owners = dict[tuple[str, int], str]()
    results = await asyncio.gather(*lookups, return_exceptions=True)
    for (node, address), found in zip(named, results, strict=True):
        if isinstance(found, OSError) and node == me:
            errors.append(MeshError(f"node {me.name!r}: {found}"))
        elif isinstance(found, OSError):
            warnings.append(str(found))
        elif node == me and not isinstance(found, BaseException):
            own += found
        for host in () if isinstance(found, BaseException) else found:
            owner = owners.setdefault((host, address.port), node.name)
            if owner != node.name:
                both = f"{owner} and {node.name} both have the address {host} on this host"
                warnings.append(both)
    try:
        warnings += missing_address_warnings(me.name, own)
    except MeshError as error:
        errors.append(error)
    return warnings, errors


async def _serve(service: Service) -> int:
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGTERM, service.request_stop)
    loop.add_signal_handler(signal.SIGINT, service.request_restart)
    loop.add_signal_handler(signal.SIGHUP, service.request_reload)
    fault = await service.run()
    return 0 if fault is None else exit_code(fault)


def _sandbox(directory: str, *, sites: bool) -> int:
    from mdcluster.daemon.sandbox.supervisor import run_sandbox  # noqa: PLC0415

    try:
        run_sandbox(directory, sites=sites)
    except MdclusterError as error:
        return _report_error(error)
    return 0


def _guard_shutdown(args: argparse.Namespace) -> int:
    from mdcluster.daemon.shutdown_guard.guard import guard_shutdown  # noqa: PLC0415

    watchdog = None
    with suppress(ConfigError):  # A broken settings file must not block the shutdown.
        watchdog = load_settings(args.config or SETTINGS_FILE, required=False).fence.watchdog
    try:
        guard_shutdown(watchdog)
    except MdclusterError as error:
        return _report_error(error)
    return 0


def _evacuate(args: argparse.Namespace) -> int:
    from mdcluster.daemon.evacuation import evacuate  # noqa: PLC0415

    run_dir = Settings().paths.run_dir
    with suppress(ConfigError):  # The daemon may still run with its earlier settings.
        run_dir = load_settings(args.config or SETTINGS_FILE, required=False).paths.run_dir
    try:
        evacuate(run_dir)
    except MdclusterError as error:
        return _report_error(error)
    return 0


def _park_io(args: argparse.Namespace) -> int:
    from mdcluster.daemon.parking import park_until_daemon_runs  # noqa: PLC0415

    try:  # The default state directory could be the wrong one to lock, so bad settings end this.
        settings = load_settings(args.config or SETTINGS_FILE, required=True)
        park_until_daemon_runs(settings.paths.state_dir)
    except MdclusterError as error:
        return _report_error(error)
    return 0


def _protect_secrets(args: argparse.Namespace) -> int:
    settings_file = Path(args.config or SETTINGS_FILE)
    try:
        settings = load_settings(settings_file, required=args.config is not None)
        secrets = [*secret_files.node_secrets(settings, settings_file)]
        secret_files.close_or_refuse(secrets, partial(print, "mdclusterd:", file=sys.stderr))
    except MdclusterError as error:
        return _report_error(error)
    return 0


def _run_failover() -> int:
    from mdcluster.daemon import failover_agent as agent  # noqa: PLC0415

    return agent.main()


def _provision(args: argparse.Namespace) -> int:
    from mdcluster.daemon.provision.host import LocalHost  # noqa: PLC0415
    from mdcluster.daemon.provision.server import serve  # noqa: PLC0415

    return serve(LocalHost(Path(args.config or SETTINGS_FILE), Path(args.clusterips), args.name))


def _self_test(args: argparse.Namespace) -> int:
    from mdcluster.md.kernel.selftest import checks  # noqa: PLC0415

    outcomes = []
    for outcome in checks.self_test():
        outcomes.append(outcome)
        if not args.json:
            print(outcome, flush=True)
    if args.json:
        print(checks.as_json(outcomes))
    if os.geteuid() == 0:
        try:
            settings = load_settings(args.config or SETTINGS_FILE, required=args.config is not None)
            checks.record_verdict(settings.paths.state_dir, outcomes)
        except (MdclusterError, OSError) as error:
            print(f"mdclusterd: the verdict is not stored: {error}", file=sys.stderr)
    return 0 if checks.passed(outcomes) else 1


def exit_code(error: BaseException) -> int:
    """Return the exit code of a daemon that cannot start or continue."""
    cause = error.__cause__
    if isinstance(cause, OSError) and cause.errno in (errno.ENOSPC, errno.EDQUOT):
        return EXIT_STATE_FULL  # Unlike other state directory errors, a full disk may clear up.
    codes = (code for kind, code in _ERROR_CODES if isinstance(error, kind))
    return next(codes, EXIT_INTERNAL_ERROR)


def _report_error(error: MdclusterError) -> int:
    for text in str(error).splitlines():
        print(f"mdclusterd: {text}", file=sys.stderr)
    return exit_code(error)


if __name__ == "__main__":
    sys.exit(main())
