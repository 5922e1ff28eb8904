"""The nodes' exchange of facts, and the uses of the forecast in a daemon.

`exchange.py` keeps a copy of every voter's facts. `monitor.py` runs the forecast on them, for
`mdcadm --what-if` and for the health reports. It asks `probation.py` whether a returning node may
count as healthy yet. `lookout.py` uses the monitor to compare the forecasts before and after a
command, and then warns of the command or refuses it. `scopes.py` tells both which checks the
voters must repeat first.

`daemon/trials/` finds this node's facts, and `daemon/frontend.py` connects the parts. The
forecast itself is in `core/rules/forecast/`, and its wording in `status/forecast/`.
"""
