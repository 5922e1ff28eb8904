"""Reports on failovers. They read only the replicated state, so all nodes agree.

`reports.py` turns a failover into reply data, into the waits that `--why` shows, and into
descriptions of its changes. `guests.py` does the same for the failover's guests. `cures.py`
rewrites the advice in other messages, because an array with a failover must be started and stopped
with the failover's commands.

`core/model/failover.py` defines the stored records, which `core/writer/failover/` advances.
`control/failover.py` defines the replies and their shared wording, and `handlers/failover/`
answers the failover verbs.
"""
