"""The parts of fencing by a fence agent. The method itself is in `fence/agent.py`."""
