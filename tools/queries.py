"""Common queries to the daemon. Reply classes are imported lazily to keep start-up fast."""

from mdcluster.control.client import Client
from mdcluster.control.verbs import ArrayArgs, NoArgs, Verb
lazy from mdcluster.control.arrays import ArrayDetail, ArrayList, ArraySummary
lazy from mdcluster.control.status import ClusterStatus


def status(client: Client) -> ClusterStatus:
    return client.query(Verb.STATUS, NoArgs(), ClusterStatus)


def detail(client: Client, array: str) -> ArrayDetail:
    return client.query(Verb.DETAIL, ArrayArgs(array), ArrayDetail)


def arrays(client: Client) -> tuple[ArraySummary, ...]:
    return client.query(Verb.ARRAYS, NoArgs(), ArrayList).arrays
