"""The condition under which a test may use the cluster's writer, or kill it."""


def agreed_writer(statuses):
    """Return the name of the lease holder that all `statuses` agree on, or '' if there is none.

    All nodes must also know the cluster's first commit. Until that commit, an election needs every
    voter (docs/adr/elections.md), so a killed writer could have no successor.
    """
    if len({(status.writer, status.uuid) for status in statuses}) != 1 or not statuses[0].uuid:
        return ""
    return next((s.node for s in statuses if s.node == s.writer and s.lease_ms_left), "")
