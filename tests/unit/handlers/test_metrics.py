"""Prometheus metrics: the `listen` setting, the HTTP server, the recorder and the alert rules."""

import asyncio
import re
import socket
import subprocess
from pathlib import Path

import pytest
from prometheus_client import Metric

from mdcluster.config.address import Address
from mdcluster.config.errors import SettingsError
from mdcluster.config.settings import parse_settings
from mdcluster.core.effects import SetSuspendedRange
from mdcluster.core.messages import SuspendedRangeReport
from mdcluster.hostfiles import SHARE_DIR
from mdcluster.metrics import server
from mdcluster.metrics.recorder import Recorder
from tests.cluster.support.harness import free_ports
from tests.unit.limits import LIMIT_S


@pytest.mark.extended
def test_every_alert_rule_fires():
    cases = Path(__file__).with_name("alerts_test.yml")
    subprocess.run(["promtool", "test", "rules", cases], check=True)
    rules = (SHARE_DIR / "monitoring/alerts.yml").read_text()
    assert re.findall(r"alert: (\w+)", rules) == re.findall(r'alertname="(\w+)', cases.read_text())


def test_listen():
    assert parse_settings("").metrics.listen is None
    assert parse_settings("metrics.listen = '[::]:80'").metrics.listen == Address("::", 80)
    for value in ("80", "':80'", "'127.0.0.1'", "'1.2.3:80'", "'127.0.0.1:65536'"):
        with pytest.raises(SettingsError, match="an IP address and a port"):
            parse_settings(f"metrics.listen = {value}")


def test_a_suspended_range_ages_until_it_moves():
    now_s = 0
    recorder = Recorder("a", lambda: now_s)
    recorder.on_effects([SetSuspendedRange("r", 0, 8)])
    now_s = 5
    recorder.on_effects([SetSuspendedRange("r", 0, 8)])
    assert recorder.suspended_range_ages_s([SuspendedRangeReport("r", 1, 0, 8, 0)]) == {"r": 5}
    recorder.on_effects([SetSuspendedRange("r", 8, 16)])
    now_s = 7
    assert recorder.suspended_range_ages_s([SuspendedRangeReport("r", 1, 8, 16, 8)]) == {"r": 2}
    assert recorder.suspended_range_ages_s([SuspendedRangeReport("r", 1, 0, 0, 16)]) == {}


async def test_a_busy_port_and_slow_scrapers_block_nothing(monkeypatch, caplog):
    for name, value in (("RETRY_S", 0.01), ("PAGE_CACHE_TTL_S", 600), ("CONNECTIONS_MAX", 2)):
        monkeypatch.setattr(server, name, value)
    monkeypatch.setattr(server, "TIMEOUT_S", 10 * LIMIT_S)
    caplog.set_level("INFO")
    (port,), renderings, writers = free_ports(1), [], []
    size = 8 << 20  # The reply must not fit into the socket buffers.

    def collect():
        renderings.append(1)
        return [Metric("large", "x" * size, "gauge")]

    async def logged(text):
        while text not in caplog.text:  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    async def send(request):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writers.append(writer)
        writer.write(request)
        return reader

    async with asyncio.timeout(LIMIT_S):
        with socket.create_server(("127.0.0.1", port)):
            serving = asyncio.create_task(server.MetricsServer("127.0.0.1", port, collect).run())
            await logged("cannot serve metrics")
        await logged("serving metrics")
        idle = await send(b"")
        stuck = await send(b"GET /metrics HTTP/1.1\r\n\r\n")
        assert b"200 OK" in await stuck.readline()
        good = await send(b"GET /metrics HTTP/1.1\r\n\r\n")
        assert (await good.read()).endswith(b"x" * size + b"\n# TYPE large gauge\n")
        assert await idle.read() == b""
        assert b"404" in await (await send(b"GET / HTTP/1.1\r\n\r\n")).read()
    assert len(renderings) == 1
    serving.cancel()
    for writer in writers:
        writer.close()
    await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()}, timeout=LIMIT_S)
