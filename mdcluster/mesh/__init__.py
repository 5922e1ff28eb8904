"""The mesh: the network layer, which carries opaque payloads between every pair of nodes.

A *link* is one network path to a peer. A *session* is a link's TCP connection once both ends have
accepted it. `mesh.Mesh` is the interface, and docs/internals/PROTOCOL.md describes the protocol.
An open connection does not prove that a node is alive; the core decides that from heartbeats.
"""
