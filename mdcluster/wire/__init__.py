"""The msgpack encoding of messages and records, derived from the type hints of dataclasses.

The mesh, the journal and the members' commit rings all use this encoding. All input is untrusted:
decoding validates every value, and either returns an object of a known class or raises `WireError`.
"""
