"""Common queries to the daemon. Reply classes are imported lazily to keep start-up fast."""

# ruff: noqa: PLC0415
from __future__ import annotations

from typing import TYPE_CHECKING

from mdcluster.control.client import Client
from mdcluster.control.verbs import ArrayArgs, NoArgs, Verb

if TYPE_CHECKING:
    from mdcluster.control.arrays import ArrayDetail, ArraySummary
    from mdcluster.control.status import ClusterStatus


def status(client: Client) -> ClusterStatus:
    from mdcluster.control.status import ClusterStatus

    return client.query(Verb.STATUS, NoArgs(), ClusterStatus)


def detail(client: Client, array: str) -> ArrayDetail:
    from mdcluster.control.arrays import ArrayDetail

    return client.query(Verb.DETAIL, ArrayArgs(array), ArrayDetail)


def arrays(client: Client) -> tuple[ArraySummary, ...]:
    from mdcluster.control.arrays import ArrayList

    return client.query(Verb.ARRAYS, NoArgs(), ArrayList).arrays
