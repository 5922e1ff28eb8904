"""Entry point of `mdcadm`, which manages cluster arrays through the local daemon.

The grammar is mdadm's, and `cli/verb_help.py` lists the exit codes. Most modules are imported on
demand, because `--detail` must start quickly.
"""

import sys
from collections.abc import Sequence
lazy import signal

from mdcluster.errors import MdclusterError
from mdcluster.tools.cli import grammar
from mdcluster.tools.cli.actions import ACTIONS, ACTIVATE_WITH_TIMEOUT, CallStyle
from mdcluster.tools.cli.checks import check
from mdcluster.tools.cli.command import Command, HelpRequest
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.mdadm import passthrough
from mdcluster.tools.output import Output, discard_stdout, prepare_streams
lazy from mdcluster.control.client import Client, socket_path
lazy from mdcluster.tools.cli import usage
lazy from mdcluster.tools.commands.changes import ChangeRunner
lazy from mdcluster.tools.commands.reports import failure_exit_code

EXIT_FAILED = 1
EXIT_INTERRUPTED = 130


def main(argv: Sequence[str] | None = None) -> int:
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
        discard_stdout()  # Python would otherwise flush it again at exit, and return 120.
        return EXIT_FAILED
    except KeyboardInterrupt:
        output.error("interrupted; the daemon may still complete the request; see --history")
        return EXIT_INTERRUPTED
    finally:
        sys.unraisablehook = report
    return code


def _reraise_interrupt(error: BaseException | None) -> bool:
    """Use SIGALRM to re-raise, 10 ms later, a KeyboardInterrupt or SystemExit that occurred in a
    finalizer. Python discards exceptions there, so the command would otherwise keep running."""
    if not isinstance(error, KeyboardInterrupt | SystemExit):
        return False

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
    mdadm_code = passthrough.pass_to_mdadm(command, words, output)
    passthrough.expand_short_names(command)
    check(command)
    try:
        code = mdadm_code
        for part in command.split_by_action():
            code |= _run_action(part, output)  # mdadm also combines exit codes by bitwise OR.
        return code
    except UsageError:
        raise
    except MdclusterError as error:
        output.error(error.refusal.text)
        return mdadm_code | failure_exit_code(command)


def _run_action(command: Command, output: Output) -> int:
    action = ACTIONS[command.action]
    if command.action == "activate" and command.has("timeout") and not command.has("dry-run"):
        action = ACTIVATE_WITH_TIMEOUT
    if command.has("fix"):
        action = ACTIONS["setup"]
    if action.call_style is CallStyle.NOTHING:
        return int(action.load_function()(command, output))
    path = socket_path(command.options.get("socket"))
    if action.call_style is CallStyle.SOCKET:
        return int(action.load_function()(command, path, output))
    with Client(path) as client:
        if action.call_style is CallStyle.CLIENT:
            return int(action.load_function()(command, client, output))
        return ChangeRunner(command, client, output).run()


def _help_text(request: HelpRequest) -> str:
    if request.option == "version":
        return usage.version_text()
    if request.option == "help-config":
        return usage.CONFIG_TEXT
    if request.option == "help":
        return usage.help_text(request.verb or request.mode)
    return usage.options_text()


if __name__ == "__main__":
    sys.exit(main())
