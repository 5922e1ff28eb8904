"""Start-up of a node's Prometheus endpoint."""

from collections.abc import Iterator
from contextlib import AsyncExitStack

from prometheus_client import Metric, ProcessCollector

from mdcluster.config.address import Address
from mdcluster.core.node import Node
from mdcluster.daemon.node_verbs import member_counters
from mdcluster.handlers.queries import Queries
from mdcluster.md.driver import Driver
from mdcluster.metrics.recorder import Recorder
from mdcluster.metrics.server import MetricsServer
from mdcluster.metrics.snapshot import metric_families
from mdcluster.runtime.loop import Runtime
from mdcluster.runtime.observe import notifications
from mdcluster.runtime.timed_journal import TimedJournal
from mdcluster.scheduling.tasks import start_monitor


def start_metrics(
    owned: AsyncExitStack,
    listen: Address,
    node: Node,
    runtime: Runtime,
    queries: Queries,
    journal: TimedJournal,
    driver: Driver | None = None,
) -> None:
    recorder = Recorder(node.env.name)
    ProcessCollector(registry=recorder.registry)
    runtime.on_effects = recorder.on_effects
    journal.on_written = recorder.journal_fsync_histogram.observe
    notifications.connect(recorder.on_event)

    def collect() -> Iterator[Metric]:
        suspended_s = recorder.suspended_range_ages_s(node.suspensions.reports())
        counters = member_counters(driver) if driver else ()
        yield from metric_families(*queries.metrics_snapshot(), suspended_s, counters)
        yield from recorder.registry.collect()

    serving = start_monitor("metrics server", MetricsServer(listen.host, listen.port, collect).run)
    owned.callback(serving.cancel)
