"""`mdcadm --monitor`: polling of the cluster, periodically and after events, to raise alerts.

A monitor runs on every node, but only one sends each cluster-wide alert (`monitor/turns.py`).
`--oneshot` cannot wait for its turn, so it sends them only on the writer. With `--everywhere`,
every monitor sends all of its alerts.
"""

import os
import signal
import time
from contextlib import suppress
from typing import Final, NoReturn

from mdcluster.control.arrays import MdstatData
from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError
from mdcluster.control.mdstat_text import mdstat
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.host import mdadmconf
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.tools.cli.command import Command
from mdcluster.tools.live.stream import EventSubscription
from mdcluster.tools.monitor.alerts import Alert, AlertDetector, ClusterPoll, MonitorOptions, Outbox
from mdcluster.tools.monitor.array_cache import ArrayCache
from mdcluster.tools.monitor.courier import REPORT_INTERVAL_S, Courier
from mdcluster.tools.monitor.delivery import AlertChannels, AlertSender, host_name
from mdcluster.tools.monitor.reminders import Reminders
from mdcluster.tools.output import Output

DEFAULT_POLL_S: Final = 60
FAST_POLL_S: Final = 2.0
"""Poll interval while a problem may soon raise an alert, or there is no writer or no daemon."""
MIN_POLL_S: Final = 1.0
REBUILD_STEP_PERCENT: Final = 20
_EVENT_KINDS: Final = (
    *("array_left", "committed", "node_down", "node_fenced", "node_up", "node_restarted"),
    *("changed", "health_changed"),
    *("sync_finished", "sync_moved", "sync_started", "writer_changed", "writer_lost"),
)


def run(command: Command, path: str, output: Output) -> int:
    conf = mdadmconf.load_monitor_conf(command.options.get("config"))
    program = command.options.get("program", conf.program)
    mail = command.options.get("mail", conf.mail)
    channels = AlertChannels(program, mail, conf.mail_from, command.has("syslog"))
    if command.has("scan") and not channels.any_enabled and not command.has("json"):
        output.error("No mail address or alert command - not monitoring.")
        return 1
    if not command.has("oneshot"):
        signal.signal(signal.SIGTERM, lambda *_: _exit_now(command))
    if command.has("daemonise") and (code := _daemonise(command, output)) is not None:
        return code
    monitor = _Monitor(command, conf, channels, path, output)
    if command.has("oneshot"):
        return monitor.run_once()
    try:
        return monitor.run()
    except KeyboardInterrupt:
        return 130
    finally:
        _remove_pid_file(command)


class _Monitor:
    def __init__(
        self,
        command: Command,
        conf: mdadmconf.MonitorConf,
        channels: AlertChannels,
        socket_path: str,
        output: Output,
    ) -> None:
        given = command.options
        self._socket_path = socket_path
        self._output = output
        self._json = command.has("json")
        self._print_alerts = not channels.any_enabled or self._json
        self._poll_interval_s = int(given.get("delay", conf.delay_s or DEFAULT_POLL_S))
        self._options = MonitorOptions(
            frozenset(command.named_devices),
            command.has("scan"),
            int(given.get("increment", REBUILD_STEP_PERCENT)),
            conf.spares,
            command.has("test"),
        )
        self._detector = AlertDetector(self._options, polls_again=not command.has("oneshot"))
        self._reminders = Reminders(self._options)
        self._everywhere = command.has("everywhere")
        self._sender = AlertSender(
            channels,
            host_name(),
            self._mdstat_text,
            output,
            retry_on_error=command.has("retry-on-error"),
        )
        self._client = Client(socket_path, reconnect_timeout_s=0)
        self._last_poll: ClusterPoll | None = None
        self._arrays = ArrayCache(
            lambda: self._client.query(Verb.MDSTAT, NoArgs(), MdstatData).arrays
        )

    def run_once(self) -> int:
        """Poll once and send the alerts. Raise ControlError if the daemon cannot be queried."""
        poll, now_ms = self._poll(), boottime_ms()
        alerts = self._detector.on_poll(poll, now_ms)
        self._show(alerts)
        outbox = Outbox(0, every_node_sends=self._everywhere)
        for alert in outbox.take_alerts_to_send(alerts, poll.status, now_ms):
            self._sender.send(alert)
        self._client.close()
        return 0

    def run(self) -> int:
        subscription = EventSubscription(self._socket_path, _EVENT_KINDS, retry_forever=True)
        courier = Courier(
            self._sender,
            self._client,
            self._options,
            self._output.error,
            everywhere=self._everywhere,
        )
        idle_s = min(self._poll_interval_s, REPORT_INTERVAL_S)
        while True:
            self._poll_and_alert(courier)
            quiet = self._last_poll is not None and bool(self._last_poll.status.writer)
            quiet = quiet and not courier.is_busy and not self._detector.has_pending_alert
            if self._arrays.has_many:  # Their events never pause, and each poll is costly.
                _wait_for_change(subscription, self._arrays, idle_s)
                continue
            lines, _ = subscription.wait_for_events(idle_s if quiet else min(idle_s, FAST_POLL_S))
            time.sleep(MIN_POLL_S)  # Let related events arrive, so that one poll covers them all.
            while lines:
                lines, _ = subscription.wait_for_events(0)

    def _poll_and_alert(self, courier: Courier) -> None:
        try:
            poll = self._poll()
        except ControlError as error:
            self._client.close()
            self._last_poll = None
            alerts = self._detector.on_poll_failed(str(error), boottime_ms())
            reminders = self._reminders.on_poll_failed(str(error), boottime_ms())
        else:
            alerts = self._detector.on_poll(poll, boottime_ms())
            reminders = self._reminders.on_poll(poll, boottime_ms())
        self._show(alerts + reminders)
        courier.on_poll(self._last_poll.status if self._last_poll else None, alerts, reminders)

    def _poll(self) -> ClusterPoll:
        status = self._client.query(Verb.STATUS, NoArgs(), ClusterStatus)
        self._last_poll = ClusterPoll(status, self._arrays.get(status, boottime_ms()))
        return self._last_poll

    def _show(self, alerts: list[Alert]) -> None:
        if self._print_alerts:
            for alert in alerts:
                self._sender.show(alert, json=self._json)

    def _mdstat_text(self) -> str:
        if self._last_poll is None:
            return "unknown: no daemon here\n"
        return mdstat(self._last_poll.arrays)


def _wait_for_change(subscription: EventSubscription, arrays: ArrayCache, idle_s: float) -> None:
    """End the wait soon after a change, because a failed member can be back within seconds."""
    end_s = time.monotonic() + max(idle_s, MIN_POLL_S)
    while (left_s := end_s - time.monotonic()) > 0:
        kinds = {line.event for line in subscription.wait_for_events(left_s)[0]}
        arrays.on_events(kinds)
        if "changed" in kinds:
            end_s = min(end_s, time.monotonic() + MIN_POLL_S)


def _exit_now(command: Command) -> NoReturn:
    """Exit on SIGTERM. Python would discard a SystemExit that is raised inside a `__del__`."""
    _remove_pid_file(command)
    os._exit(0)


def _remove_pid_file(command: Command) -> None:
    if command.has("pid-file"):
        with suppress(OSError):
            os.unlink(command.options["pid-file"])


def _daemonise(command: Command, output: Output) -> int | None:
    """Fork like mdadm's make_daemon(). Return an exit code in the parent, and None in the child."""
    target = command.options.get("pid-file")
    try:
        fd = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644) if target else 1
    except OSError as error:
        output.error(f"cannot create pid file {target}: {error.strerror}")
        return 1
    output.out.flush()
    if pid := os.fork():
        os.write(fd, f"{pid}\n".encode())
        return 0
    os.setsid()
    null = os.open(os.devnull, os.O_RDWR)
    for standard in (0, 1, 2):
        os.dup2(null, standard)
    return None
