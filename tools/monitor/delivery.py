"""Alert delivery by program, mail, syslog or stdout, as in mdadm 4.2 (Monitor.c, alert).

A delivery that fails or hangs must not stop the monitor.
"""

import os
import shutil
import subprocess
import syslog
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from mdcluster.control.monitors import Channel
from mdcluster.formatting import format_utc
from mdcluster.tools.monitor.alerts import MAILED_EVENTS, Alert
from mdcluster.tools.monitor.retries import DeliveryFailure, exit_failure
from mdcluster.tools.output import PROGRAM_NAME, Output, one_line

SENDMAIL: Final = ("/usr/sbin/sendmail", "-t")
PROGRAM_TIMEOUT_S: Final = 60.0
_SYSLOG_PRIORITY: Final = {
    "critical": syslog.LOG_CRIT,
    "warning": syslog.LOG_WARNING,
    "info": syslog.LOG_INFO,
}


class AlertChannels(NamedTuple):
    program: str = ""
    mail: str = ""
    mail_from: str = ""
    syslog: bool = False
    sendmail: tuple[str, ...] = SENDMAIL

    @property
    def any_enabled(self) -> bool:
        return bool(self.program or self.mail or self.syslog)


class AlertSender:
    """Delivers alerts. `get_mdstat_text` supplies the array status for the end of each mail."""

    def __init__(
        self,
        channels: AlertChannels,
        host: str,
        get_mdstat_text: Callable[[], str],
        output: Output,
        *,
        retry_on_error: bool = False,
    ) -> None:
        self._retry_on_error = retry_on_error
        self._channels = channels
        self._host = host
        self._get_mdstat_text = get_mdstat_text
        self._output = output
        if channels.syslog:
            syslog.openlog(PROGRAM_NAME, syslog.LOG_PID, syslog.LOG_DAEMON)

    def send(self, alert: Alert) -> None:
        """Make one attempt on each channel, and print its failure."""
        for channel in self.enabled_channels(alert):
            if failure := self.deliver(channel, alert):
                self._output.error(failure.text)

    def enabled_channels(self, alert: Alert | None = None) -> list[Channel]:
        enabled = {
            Channel.SYSLOG: self._channels.syslog,
            Channel.MAIL: self._channels.mail and (alert is None or alert.event in MAILED_EVENTS),
            Channel.PROGRAM: self._channels.program,
        }
        return [channel for channel in Channel if enabled[channel]]

    def setup_problem(self, channel: Channel) -> str | None:
        """Say why a delivery would fail, as far as that is known without an attempt."""
        program = self._channels.sendmail[0] if channel is Channel.MAIL else self._channels.program
        if channel is Channel.SYSLOG or shutil.which(program):
            return None
        return f"{program} is missing or not executable"

    def show(self, alert: Alert, *, json: bool) -> None:
        if json:
            self._output.print_json_line({"time": format_utc(time.time()), **as_dict(alert)})
            return
        timestamp = time.strftime("%b %e %H:%M:%S")
        what = one_line(alert.program_detail_argument) or "unknown device"
        self._output.print(f"{timestamp}: {alert.event} on {one_line(alert.device)} {what}\n")
        self._output.out.flush()

    def mail_text(self, alert: Alert) -> str:
        sender = self._channels.mail_from or f"{PROGRAM_NAME} monitoring <root>"
        device = one_line(alert.device)
        return (
            f"From: {one_line(sender)}\nTo: {one_line(self._channels.mail)}\n"
            f"Subject: {alert.event} event on {device}:{self._host}\n\n"
            f"{PROGRAM_NAME} on {self._host} has noticed:\n\n{alert_text(alert)}\n\n"
            f"The arrays of the cluster at this time:\n\n{self._get_mdstat_text()}"
        )

    def deliver(self, channel: Channel, alert: Alert) -> DeliveryFailure | None:
        if channel is Channel.SYSLOG:
            syslog.syslog(_SYSLOG_PRIORITY[alert.severity], alert_text(alert))
            return None
        if channel is Channel.MAIL:
            words, data = self._channels.sendmail, self.mail_text(alert).encode(errors="replace")
        else:
            detail = filter(None, [alert.program_detail_argument])
            words, data = (self._channels.program, alert.event, alert.device, *detail), None
        try:
            done = subprocess.run(
                words,
                input=data,
                stdin=subprocess.DEVNULL if data is None else None,
                stdout=subprocess.DEVNULL if data is not None else None,
                timeout=PROGRAM_TIMEOUT_S,
                check=False,
                start_new_session=True,
            )
        except subprocess.TimeoutExpired:
            return DeliveryFailure(
                f"{words[0]} was killed: it took longer than {PROGRAM_TIMEOUT_S:g} s"
            )
        except (OSError, ValueError) as error:  # A NUL byte from mdadm.conf raises ValueError.
            why = error.strerror if isinstance(error, OSError) else error
            return DeliveryFailure(f"cannot run {words[0]}: {why}")
        code = done.returncode
        failure = exit_failure(
            channel, alert.event, words[0], code, retry_on_error=self._retry_on_error
        )
        if code and failure is None:
            self._output.error(
                f"{alert.event} on {alert.device}: {words[0]} exited with code {code}; "
                "the alert counts as delivered"
            )
        return failure


def alert_text(alert: Alert) -> str:
    """Format the alert as one line for syslog and mail, in mdadm's wording."""
    text = f"{alert.event} event detected on md device {alert.device}"
    if alert.member:
        text += f", component device {alert.member}"
    return one_line(f"{text}: {alert.extra}" if alert.extra else text)


def as_dict(alert: Alert) -> dict[str, str]:
    found = {"event": alert.event, "severity": alert.severity, "device": alert.device}
    return found | {k: v for k, v in (("member", alert.member), ("extra", alert.extra)) if v}


def host_name() -> str:
    return one_line(os.uname().nodename)
