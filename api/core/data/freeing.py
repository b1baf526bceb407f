"""Guards every deletion of replicas.

Nothing is deleted while a drive may hold a newer state of the metadata than the state in use
(`metaraft.mirror.newer_state`), because that state may reference any replica.
"""

import math
from collections.abc import Awaitable, Callable, Sequence

import trio

from chunkd.protocol.client import ChunkClient
from cluster.log import get_logger
from metaraft.protocol.messages import MemberStatus

_STATUS_CACHE_S = 1.0
"""How long the metadata members' statuses are cached before they are fetched again."""

_log = get_logger("steward")


def is_replica_deletion_safe(members: Sequence[MemberStatus]) -> bool:
    """Return whether replicas may be deleted, which is the case if no drive can hold a newer state of the metadata than
    the state in use. A newer state could still reference the replicas.

    The cluster can only have lost a committed state if a majority of the metadata members was rolled back. So a
    majority must have confirmed that it was not rolled back.
    """
    voters = [one for one in members if not one.is_learner]
    mirrors = [one.mirror for one in voters if one.role != "unreachable"]
    sure = sum(one is None or not (one.is_looking or one.awaited) for one in mirrors)
    return 2 * sure > len(voters) and not any(one.mirror and one.mirror.ahead for one in members)


class ReplicaDeletionGuard:
    """Deletes replicas, unless a drive may hold a newer state of the metadata, which could still reference them.

    `members` fetches the statuses of the metadata members, and is only called when there is something to delete. It is
    None in a simulation.
    """

    def __init__(self) -> None:
        self.members: Callable[[], Awaitable[Sequence[MemberStatus]]] | None = None
        self._is_allowed, self._valid_until = True, -math.inf
        self._status_lock = trio.Lock()

    async def delete(self, node: ChunkClient, ids: Sequence[bytes], horizon: int, *, deadline: float) -> Sequence[bool]:
        """Delete chunks from a disk with `ChunkClient.delete`. While deletion is unsafe, delete nothing and return
        False for every chunk."""
        if self.members is not None:
            async with self._status_lock:
                if (began := trio.current_time()) >= self._valid_until:
                    was_allowed, self._is_allowed = self._is_allowed, is_replica_deletion_safe(await self.members())
                    if was_allowed and not self._is_allowed:
                        _log.warning("nothing_freed", reason="a drive may have a newer state of the metadata")
                    now = trio.current_time()
                    # If fetching the metadata members' statuses was slow, cache the statuses for longer, because each
                    # fetch waits a full timeout for an unresponsive member.
                    self._valid_until = now + max(_STATUS_CACHE_S, 4 * (now - began))
        return await node.delete(ids, horizon, deadline=deadline) if self._is_allowed else [False] * len(ids)
