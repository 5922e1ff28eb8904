"""The forecast (`core/rules/forecast/`) in words and tables. This package does no I/O.

`situations.py` builds the forecast's input from a node's view, and predicts how a command would
change it. `words.py` groups the bad outcomes by cause, and words each cause and its cure.
`table.py` uses those words for the reply to `mdcadm --what-if`, and `risks.py` uses them for health
problems and for warnings about commands.

The callers are in `handlers/forecast/`, and each node's checks in `daemon/trials/`.
`control/forecast.py` defines the replies, and `tools/render/forecast.py` prints the table.
"""
