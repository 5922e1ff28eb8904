"""The mesh, which carries opaque payloads between nodes, over one TCP connection per link.

`mesh.Mesh` is the interface, and docs/internals/PROTOCOL.md describes the protocol. The mesh only
reports which peers it can send to. An open connection does not prove that a node is alive; the
core decides that from heartbeats.
"""
