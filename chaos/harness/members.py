"""Sends requests directly to individual metadata members: status requests, reads and commits.

The product's client finds the leader and hides which member responded. Here each request goes to the given member over
a separate connection, whether or not that member is the leader.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Self

import msgspec
import trio

from cluster.config import Config, parse_address
from cluster.errors import TrilithError
from cluster.identity import load_identity
from cluster.rpc.server import Channel
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.messages import SERVICE, MemberStatus, Method, decode_read_response, decode_status, encode
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.protocol.queries import QueryRequest, QueryResult
from metaraft.protocol.queries.objects import GetObject, ObjectFound
from metaraft.protocol.results import Failed

_STATUS_TIMEOUT_S = 1.0

RECOVERY_TIMEOUT_S = 60.0
"""The timeout for the cluster to recover from a fault. It is long enough for a busy machine."""

_NOT_AFTER_MS = 60_000

_decode_response: msgspec.msgpack.Decoder[QueryResult] = msgspec.msgpack.Decoder(QueryResult)


class MemberConnections:
    """Direct RPC connections to each metadata member of a cluster."""

    def __init__(self, config: Config) -> None:
        me = load_identity(config, config.api[0].name)
        self.config = config
        self.names = {member.slot: member.name for member in config.member}
        self._channels = {
            member.slot: Channel(
                parse_address(member.listen, config.base), member.name, SERVICE, me, config.limits, config.timings
            )
            for member in config.member
        }

    @classmethod
    @asynccontextmanager
    async def connected(cls, config: Config) -> AsyncIterator[Self]:
        """Connect to all members, and keep the connections open while the context is active."""
        members = cls(config)
        async with trio.open_nursery() as nursery:
            for channel in members._channels.values():
                nursery.start_soon(channel.run)
            for channel in members._channels.values():
                await channel.wait_connected()
            yield members
            nursery.cancel_scope.cancel()

    async def status(self, slot: int) -> MemberStatus | None:
        """Return the status of the member in `slot`, or None if it does not respond within a second."""
        try:
            return decode_status(
                await self._channels[slot].call(Method.STATUS, b"", deadline=trio.current_time() + _STATUS_TIMEOUT_S)
            )
        except TrilithError:
            return None

    async def statuses(self) -> list[MemberStatus]:
        """Return the statuses of all members that respond, sorted by slot."""
        found: dict[int, MemberStatus] = {}

        async def add(slot: int) -> None:
            status = await self.status(slot)
            if status is not None:
                found[slot] = status

        async with trio.open_nursery() as nursery:
            for slot in self.names:
                nursery.start_soon(add, slot)
        return [found[slot] for slot in sorted(found)]

    async def wait_for_leader(self) -> MemberStatus:
        """Wait until a majority follows one leader, and return that leader's status. Raises trio.TooSlowError on
        timeout."""
        with trio.fail_after(RECOVERY_TIMEOUT_S):
            while True:
                found = find_majority_leader(await self.statuses(), len(self.names))
                if found is not None:
                    return found
                await trio.sleep(0.02)

    async def wait_until_all_follow_leader(self) -> None:
        """Wait until all members respond and follow the same leader. Raises trio.TooSlowError on timeout."""
        with trio.fail_after(RECOVERY_TIMEOUT_S):
            while True:
                found = await self.statuses()
                leader = find_majority_leader(found, len(self.names))
                if leader is not None and [status.leader for status in found] == [leader.slot] * len(self.names):
                    return
                await trio.sleep(0.05)

    async def compare_rows_after_catch_up(self) -> bool:
        """Wait until all members have applied the same log index, and return whether their rows are equal.

        The load must have stopped. Raises trio.TooSlowError on timeout.
        """
        with trio.fail_after(RECOVERY_TIMEOUT_S):
            while True:
                found = await self.statuses()
                if len(found) == len(self.names) and len({status.applied for status in found}) == 1:
                    return len({status.set_hash for status in found}) == 1
                await trio.sleep(0.05)

    async def read_etag(self, slot: int, bucket: str, key: str, *, timeout_s: float) -> str | None:
        """Read an object's ETag directly from the member in `slot`. Return None if the object does not exist.

        Raises TrilithError if the member does not serve the read.
        """
        query = encode(QueryRequest(DEFAULT_SPACE, GetObject(bucket, key, with_holders=False)))
        body = await self._channels[slot].call(Method.READ, query, deadline=trio.current_time() + timeout_s)
        match _decode_response.decode(decode_read_response(body).answer):
            case ObjectFound(version=version):
                return version.etag
            case Failed(code="NoSuchKey"):
                return None
            case other:
                raise ValueError(f"{self.names[slot]} returned {other} for a read of {key!r}")

    async def try_commit_no_op(self, slot: int, *, timeout_s: float) -> bool:
        """Send a no-op command directly to the member in `slot`, and return whether the member acknowledges it."""
        status = await self.status(slot)
        if status is None:
            return False
        touch = Envelope(1, DEFAULT_SPACE, os.urandom(16), status.state_time_ms + _NOT_AFTER_MS, Touch())
        try:
            await self._channels[slot].call(Method.COMMIT, encode(touch), deadline=trio.current_time() + timeout_s)
        except TrilithError:
            return False
        return True


def find_majority_leader(statuses: list[MemberStatus], member_count: int) -> MemberStatus | None:
    """Return the status of the leader that a majority of members, including itself, follows in its term, or None if
    there is none."""
    for leader in statuses:
        if leader.role != "leader":
            continue
        followers = [other for other in statuses if (other.term, other.leader) == (leader.term, leader.slot)]
        if len(followers) > member_count // 2:
            return leader
    return None
