"""Fragments of `mdcluster.toml` for the tests of fencing warnings."""

KERNEL = "[driver]\nkind = 'kernel'\n"
WATCHDOG = "[timing]\nwatchdog_ms = 10000\n[fence]\nwatchdog = '/dev/null'\n"
AGENT = "[fence.agent]\ncommand = '/bin/true'\nnodes = { a = {} }\n"
