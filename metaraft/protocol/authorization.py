"""Which peers may call which methods of a member, by the name and the role of the peer.

Rules:
* On TCP the name and the role come from the peer's certificate. On a Unix socket the peer states them itself, and only
  processes of the cluster's own user can connect. So on a Unix socket the check prevents mistakes, not attacks.
* Raft messages, and snapshots for followers, are for members only.
* Operator methods change members, move the leader, raise the level or copy the whole database. Members and stewards may
  call them, because an operator connects with the identity of the host's member, or else of its steward. On a Unix
  socket `OPERATOR_NAME` may call them too; no certificate has that name. Chunk daemons and APIs are refused.
* Commands and queries are for APIs, stewards and operators. Chunk daemons are refused, so the stolen keys of a chunk
  daemon expose its chunks but not the metadata.
* A host that was down while the store upgraded itself may return with a release that lacks encryption. Its processes
  are refused too, because they would serve encrypted chunks as content, and store plaintext in encrypted buckets.
"""

from cluster.config import MEMBER, STEWARD, Config, UnixAddress
from cluster.errors import Refused
from cluster.identity import OPERATOR_NAME
from cluster.rpc.roles import ChunkDaemons
from cluster.rpc.server import Peer, Request
from metaraft.protocol.addresses import slot_of_added_member


class PeerAuthorizer:
    """Checks the permissions of peers against the node names in the configuration of one cluster."""

    def __init__(self, config: Config) -> None:
        self._slots = {member.name: member.slot for member in config.member}
        self._chunk_daemons = ChunkDaemons(config)

    def member_slot(self, peer: Peer) -> int | None:
        """Return the peer's slot if the peer is a member, or None otherwise. Also recognizes members that were added
        after the configuration was read."""
        if peer.name in self._slots or peer.role != MEMBER:
            return self._slots.get(peer.name)
        slot = slot_of_added_member(peer.name)
        return None if slot in self._slots.values() else slot

    def require_member_slot(self, request: Request) -> int:
        """Return the slot of the member that sent the request. Raises Refused (NotAMember) if the sender is not a
        member."""
        slot = self.member_slot(request.peer)
        if slot is None:
            raise Refused("NotAMember", f"{request.peer.name} is not a metadata member of this cluster")
        return slot

    def is_operator(self, peer: Peer) -> bool:
        """Return whether the peer may call operator methods, such as changing members or copying the database.
        Only members, stewards and the commands of this host may."""
        if isinstance(peer.address, UnixAddress) and peer.name == OPERATOR_NAME:
            return True
        return self.member_slot(peer) is not None or peer.role == STEWARD

    def require_client(self, request: Request) -> None:
        """Check that the sender may use the metadata. Raises Refused (NotAClient) otherwise."""
        if request.peer.predates_encryption:
            message = f"{request.peer.name} runs Trilith 0.1.0, which would misread this cluster; upgrade its host"
            raise Refused("NotAClient", message)
        if request.peer in self._chunk_daemons:
            raise Refused("NotAClient", f"{request.peer.name} is a chunk daemon, and may not use the metadata")

    def require_operator(self, request: Request) -> None:
        """Check that the sender may call operator methods. Raises Refused (NotAnOperator) otherwise."""
        if self.is_operator(request.peer):
            return
        raise Refused(
            "NotAnOperator",
            f"{request.peer.name} may neither change members nor copy the metadata; run this on a host that has the "
            f"keys of a steward or of a member: {', '.join(self._slots)}",
        )
