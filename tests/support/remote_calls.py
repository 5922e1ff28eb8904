"""Real `RemoteCalls` without a mesh."""

from mdcluster.runtime.remote import RemoteCalls


class LinkedCalls(RemoteCalls):
    """One node's calls. It reaches the nodes in `peers`, which it joins, unless it is cut off."""

    def __init__(self, me, peers):
        super().__init__(me, self._deliver)
        self.me, self.peers, self.is_cut_off = me, peers, False
        peers[me] = self

    def _deliver(self, node, message):
        if is_sent := node in self.peers and not self.is_cut_off:
            self.peers[node].receive(self.me, message)
        return is_sent
