"""The msgpack encoding of messages and records, derived from the type hints of dataclasses.

Network messages, the journal and the commit rings all use this encoding. All input is untrusted:
decoding validates every value, and either returns an object of a known class or raises `WireError`.
"""
