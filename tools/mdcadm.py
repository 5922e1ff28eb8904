"""Entry point of `mdcadm`, which manages cluster arrays through the local daemon.

The grammar and exit codes are mdadm's: 0 success, 1 failure, 2 usage error. `--detail --test`
returns 0 healthy, 1 degraded, 2 unusable or 4 error. `--wait` returns 1 if there was nothing to
wait for. Most modules are imported on demand, because `--detail` must start quickly.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module

from mdcluster.errors import MdclusterError
from mdcluster.tools.cli import grammar
from mdcluster.tools.cli.checks import SETUP_ACTIONS, check
from mdcluster.tools.cli.command import Command, HelpRequest
from mdcluster.tools.cli.options import Mode
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.mdadm import passthrough
from mdcluster.tools.output import Output, discard_stdout, prepare_streams

EXIT_FAILED = 1
EXIT_INTERRUPTED = 130
_LONG_RUNNING_MODULES = {
    "events": "live.events",
    "monitor": "live.monitor",
    "watch": "live.watch",
    "wait-ready": "commands.readiness",
    "serve": "serve.command",
}
"""Modules of the long-running actions, which open and reopen their own daemon connections."""
_CLIENT_MODULES = {
    "test-fencing": "commands.fence_test",
    "scheduled-check": "commands.scheduled_check",
    "doctor": "commands.doctor",
    "report": "commands.support_bundle",
}


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command line and return the exit code."""
    prepare_streams()
    words = list(sys.argv[1:] if argv is None else argv)
    output = Output(sys.stdout, sys.stderr)
    report = sys.unraisablehook
    sys.unraisablehook = lambda dropped: _reraise_interrupt(dropped.exc_value) or report(dropped)
    try:
        code = _run(words, output)
        sys.stdout.flush()
    except UsageError as error:
        output.error(str(error))
        return error.exit_code
    except BrokenPipeError:
        discard_stdout()
        return EXIT_FAILED
    except OSError as error:
        output.error(f"cannot print: {error.strerror}")
        return EXIT_FAILED
    except KeyboardInterrupt:
        output.error("interrupted; the daemon may still complete the request")
        return EXIT_INTERRUPTED
    finally:
        sys.unraisablehook = report
    return code


def _reraise_interrupt(error: BaseException | None) -> bool:
    """Re-raise an interrupt from a SIGALRM handler 10 ms later. Python discards an exception that
    a signal handler raises inside a finalizer, so the command would otherwise keep running."""
    if not isinstance(error, KeyboardInterrupt | SystemExit):
        return False
    import signal  # noqa: PLC0415  most commands never need it

    def on_alarm(*_: object) -> None:
        raise error

    signal.signal(signal.SIGALRM, on_alarm)
    signal.setitimer(signal.ITIMER_REAL, 0.01)
    return True


def _run(words: list[str], output: Output) -> int:
    command = grammar.parse_unchecked(words)
    if isinstance(command, HelpRequest):
        output.print(_help_text(command))
        return 0
    output.quiet = command.verbosity < 0
    handed = passthrough.pass_to_mdadm(command, words, output)
    passthrough.expand_short_names(command)
    check(command)
    try:
        return handed | _dispatch(command, output)
    except UsageError:
        raise
    except MdclusterError as error:
        from mdcluster.tools.commands.reports import failure_exit_code  # noqa: PLC0415

        output.error(str(error))
        return handed | failure_exit_code(command)


def _dispatch(command: Command, output: Output) -> int:
    """Run the command's actions in order. As in mdadm, their exit codes are ORed."""
    code = 0
    for part in command.split_by_action():
        code |= _run_action(part, output)
    return code


def _run_action(command: Command, output: Output) -> int:
    action = command.action
    if action == "examine":
        from mdcluster.tools.mdadm import examine  # noqa: PLC0415

        return examine.run(command, output)
    if action == "examine-bitmap":
        from mdcluster.tools.mdadm import examine_bitmap  # noqa: PLC0415

        return examine_bitmap.run(command, output)
    if action == "init-quorum-disk":
        from mdcluster.tools.commands import quorum_disk  # noqa: PLC0415

        return quorum_disk.run(command, output)
    if action in ("query", "examine-badblocks"):
        from mdcluster.tools.mdadm import query  # noqa: PLC0415

        return (query.query if action == "query" else query.badblocks)(command, output)
    if action in SETUP_ACTIONS:
        return int(import_module(".setup.command", __package__).run(command, output))
    if action == "check-timing":
        return int(import_module(".commands.reports", __package__).check_timing(command, output))
    from mdcluster.control.client import Client, socket_path  # noqa: PLC0415

    path = socket_path(command.options.get("socket"))
    if action == "activate" and command.has("timeout") and not command.has("dry-run"):
        return int(
            import_module(".commands.readiness", __package__).activate(command, path, output)
        )
    if action in _LONG_RUNNING_MODULES:
        code: int = import_module(f".{_LONG_RUNNING_MODULES[action]}", __package__).run(
            command, path, output
        )
        return code
    with Client(path) as client:
        if action in _CLIENT_MODULES:
            module = import_module(f".{_CLIENT_MODULES[action]}", __package__)
            return int(module.run(command, client, output))
        if command.mode is Mode.MISC:
            from mdcluster.tools.commands.reports import REPORTS  # noqa: PLC0415

            if action in REPORTS:
                return REPORTS[action](command, client, output)
        from mdcluster.tools.commands.changes import ChangeRunner  # noqa: PLC0415

        return ChangeRunner(command, client, output).run()


def _help_text(request: HelpRequest) -> str:
    from mdcluster.tools.cli import usage  # noqa: PLC0415

    if request.option == "version":
        return usage.version_text()
    if request.option == "help-config":
        return usage.CONFIG_TEXT
    return usage.help_text(request.mode) if request.option == "help" else usage.options_text()


if __name__ == "__main__":
    sys.exit(main())
