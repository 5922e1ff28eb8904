"""The runtime, which feeds events to the core and runs the core's effects in order.

Start with `loop.py`. It passes effects through `effect_queue.py`, which persists state (`store.py`)
before it sends messages, and hands slow effects to `effects/executor.py`. `observe.py` turns the
core's notifications into logs and events.
"""
