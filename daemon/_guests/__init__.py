"""A failover's libvirt guests.

The agent starts, watches and stops them (`part.py`). The daemon copies their definitions and
firmware state to the other candidates (`exchange.py`), and checks that they could start there.
"""
