"""When a cluster has a writer that a test may go on with, and may kill."""


def agreed_writer(statuses):
    """The name of the node that holds a lease and that all of these follow; '' if there is none.

    All must also know the cluster's first commit. Before it, an election needs every voter
    (docs/adr/0002), so nobody could succeed a writer that is killed.
    """
    if len({(status.writer, status.uuid) for status in statuses}) != 1 or not statuses[0].uuid:
        return ""
    return next((s.node for s in statuses if s.node == s.writer and s.lease_ms_left), "")
