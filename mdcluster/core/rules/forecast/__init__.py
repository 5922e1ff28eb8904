"""The forecast: pure functions that say what would happen to each array after a loss.

The input is a `Situation` (`facts.py`), which `index.py` turns into look-up tables. The output is
an `Outcome` for each loss and array (`outcomes.py`). Start with `forecast.py`, which combines the
answers to five questions:

1. Which nodes keep a quorum, and which of them is the writer? (`quorum.py`)
2. Can that writer fence the lost nodes? (`fences.py`)
3. Can a survivor use a copy of all the data? (`copies.py`)
4. Which node takes over a failover? (`successor.py`)
5. Where do the lost hosts' guests restart? (`restarts.py`)

`cables.py` models a pulled cable, and `queues.py` the delay when a loss hits many arrays.
`conditions.py` translates a node's facts for the fitness rule. `promise.py` compares the forecast
with that of the same cluster without defects. `accesses.py` lists everything that a takeover
touches, and so everything that the nodes should check beforehand.

Each node's checks are in `daemon/trials/`. `handlers/forecast/` exchanges their results and
runs the forecast, and `status/forecast/` puts it into words. `control/forecast.py` defines the
replies, and `tools/render/forecast.py` prints the table of `mdcadm --what-if`.
"""
