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
from mdcluster.tools import handover
from mdcluster.tools.cli import grammar
from mdcluster.tools.cli.checks import SETUP_ACTIONS, check
from mdcluster.tools.cli.command import Command, Plea
from mdcluster.tools.cli.options import Mode
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.output import Output, nobody_reads, ready_streams

EXIT_FAILED = 1
EXIT_INTERRUPTED = 130
_STREAMS = {
    "events": "live.events",
    "monitor": "live.monitor",
    "watch": "live.watch",
    "wait-ready": "readiness",
    "serve": "serve.command",
}
"""Modules of the long-running actions, which open and reopen their own daemon connections."""
_WITH_CLIENT = {
    "test-fencing": "fence_test",
    "scheduled-check": "scheduled_check",
    "doctor": "doctor",
    "report": "support_bundle",
}


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command line and return the exit code."""
    ready_streams()
    words = list(sys.argv[1:] if argv is None else argv)
    output = Output(sys.stdout, sys.stderr)
    report = sys.unraisablehook
    sys.unraisablehook = lambda dropped: _raise_again(dropped.exc_value) or report(dropped)
    try:
        code = _run(words, output)
        sys.stdout.flush()
    except UsageError as error:
        output.error(str(error))
        return error.exit_code
    except BrokenPipeError:
        nobody_reads()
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


def _raise_again(error: BaseException | None) -> bool:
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
    command = grammar.read(words)
    if isinstance(command, Plea):
        output.print(_answer(command))
        return 0
    output.quiet = command.verbosity < 0
    handed = handover.hand_over(command, words, output)
    handover.spell_out(command)
    check(command)
    try:
        return handed | _dispatch(command, output)
    except UsageError:
        raise
    except MdclusterError as error:
        from mdcluster.tools.reports import error_code  # noqa: PLC0415

        output.error(str(error))
        return handed | error_code(command)


def _dispatch(command: Command, output: Output) -> int:
    """Run the command's actions in order. As in mdadm, their exit codes are ORed."""
    code = 0
    for part in command.parts():
        code |= _one(part, output)
    return code


def _one(command: Command, output: Output) -> int:
    action = command.action
    if action == "examine":
        from mdcluster.tools import examine  # noqa: PLC0415

        return examine.run(command, output)
    if action == "examine-bitmap":
        from mdcluster.tools import examine_bitmap  # noqa: PLC0415

        return examine_bitmap.run(command, output)
    if action == "init-quorum-disk":
        from mdcluster.tools import quorum_disk  # noqa: PLC0415

        return quorum_disk.run(command, output)
    if action in ("query", "examine-badblocks"):
        from mdcluster.tools import query  # noqa: PLC0415

        return (query.query if action == "query" else query.badblocks)(command, output)
    if action in SETUP_ACTIONS:
        return int(import_module(".setup.command", __package__).run(command, output))
    if action == "check-timing":
        return int(import_module(".reports", __package__).check_timing(command, output))
    from mdcluster.control.client import Client, socket_path  # noqa: PLC0415

    path = socket_path(command.given.get("socket"))
    if action == "activate" and command.has("timeout") and not command.has("dry-run"):
        return int(import_module(".readiness", __package__).activate(command, path, output))
    if action in _STREAMS:
        code: int = import_module(f".{_STREAMS[action]}", __package__).run(command, path, output)
        return code
    with Client(path) as client:
        if action in _WITH_CLIENT:
            module = import_module(f".{_WITH_CLIENT[action]}", __package__)
            return int(module.run(command, client, output))
        if command.mode is Mode.MISC:
            from mdcluster.tools.reports import REPORTS  # noqa: PLC0415

            if action in REPORTS:
                return REPORTS[action](command, client, output)
        from mdcluster.tools.actions import Changer  # noqa: PLC0415

        return Changer(command, client, output).run()


def _answer(plea: Plea) -> str:
    from mdcluster.tools.cli import usage  # noqa: PLC0415

    if plea.what == "version":
        return usage.version_text()
    if plea.what == "help-config":
        return usage.CONFIG_TEXT
    return usage.help_text(plea.mode) if plea.what == "help" else usage.options_text()


if __name__ == "__main__":
    sys.exit(main())
