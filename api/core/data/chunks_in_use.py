"""Lets the steward free the space of deleted objects early, without breaking the transfers that are in progress.

Processes and the steward exchange messages through the relay (`api.core.data.relay`):

* A write that finds no free space waits while there is garbage, and its process reports that.
* A large upload that fails while a disk is nearly full publishes the ids of its chunks, which no metadata row lists.
* Before the steward deletes recent garbage, it publishes an inquiry. Each process with transfers responds with the
  chunks that they use, and the steward keeps those chunks.

A lost message can only delay a write, or fail a transfer that uses deleted data. No stored object depends on them.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from itertools import chain
from math import inf
from typing import Protocol

import msgspec
import trio

from api.core.data.nodes import Nodes
from api.core.data.relay import send_relay_request
from chunkd.protocol.messages import RELAY_KEPT_S, NodeStatus, RelayRequest
from cluster.errors import TrilithError
from cluster.idle import TICK_S, sleep_until_next_poll
from cluster.limits import MIB, Limits, Timings
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.chunks import interleave_prefixes, split_prefixes
from metaraft.protocol.queries.chunks import ALL_GARBAGE

POLL_S = 0.5

SPACE_WAIT_S_MAX = 25.0
"""How long a write waits for the space of deleted objects. Clients time out after 30 to 60 s."""

_STATUS_DELAY_S = 3.0
"""How long a write keeps waiting after the last garbage is gone, until disks and members report their new space."""

ABANDONED_TOPIC = "abandoned-chunks"
"""The relay topic on which each message has the concatenated chunk ids of one failed upload."""

_RESPONSE_BYTES_MAX = 2 * MIB
_INQUIRIES, _REPORTS, _WAITING = "chunk-inquiries", "chunks-in-use", "space-needed"


class Transfer(Protocol):
    """An upload or a download."""

    def chunk_ids(self) -> Iterable[bytes]:
        """Return the ids of the chunks and fragments that the transfer needs, the most urgent first."""


class _Report(msgspec.Struct, frozen=True):
    """A message of a process with transfers. It has `prefixes` of chunk ids only if it responds to `inquiries`."""

    process: bytes
    has_transfers: bool
    inquiries: list[bytes]
    prefixes: bytes


async def report_chunks_in_use(nodes: Nodes, *transfers: Iterable[Transfer]) -> None:
    """Respond to the steward's inquiries until cancelled. `transfers` are live views of this process's transfers."""
    process, had_transfers, known, new = os.urandom(8), False, set[bytes](), list[bytes]()
    while True:
        await sleep_until_next_poll(POLL_S)
        running = [*chain(*transfers)]
        if not (running or had_transfers):
            continue
        had_transfers = bool(running)
        # Responding one poll after the inquiry includes a download that was just looking up its object.
        prefixes = interleave_prefixes(one.chunk_ids() for one in running) if new else []
        del running
        report = _Report(process, had_transfers, new, b"".join(prefixes)[:_RESPONSE_BYTES_MAX])
        with suppress(TrilithError):
            page = await send_relay_request(nodes, RelayRequest(_REPORTS, msgspec.msgpack.encode(report), _INQUIRIES))
            current = {one.body for one in page.messages}
            known, new = current, sorted(current - known)


async def find_chunks_in_use(nodes: Nodes) -> list[bytes]:
    """Return the prefixes of the ids of the chunks that transfers are using, the most urgent first.

    Waits `TICK_S + POLL_S`, or up to `RELAY_KEPT_S` for a process that is known to have transfers. Raises Unavailable
    if the relay does not respond.
    """
    inquiry, until = os.urandom(8), trio.current_time() + RELAY_KEPT_S
    request = RelayRequest(_INQUIRIES, inquiry, _REPORTS)
    heard_all_at = trio.current_time() + TICK_S + POLL_S  # by then even an idle process has reported its transfers
    has_transfers, responses = dict[bytes, bool](), dict[bytes, bytes]()
    while True:
        now, page = trio.current_time(), await send_relay_request(nodes, request)
        request = RelayRequest(topic=_REPORTS, boot=page.boot, after=page.last)
        for report in (msgspec.msgpack.decode(one.body, type=_Report) for one in page.messages):
            has_transfers[report.process] = report.has_transfers
            if inquiry in report.inquiries:
                responses[report.process] = report.prefixes
        is_complete = not page.more and all(one in responses for one in has_transfers if has_transfers[one])
        if now >= (heard_all_at if is_complete else until):
            return interleave_prefixes(map(split_prefixes, responses.values()))
        await trio.sleep(0 if page.more else POLL_S)


async def is_write_waiting_for_space(nodes: Nodes) -> bool:
    """Return whether a write of any process is waiting for space. Raises Unavailable if the relay does not respond."""
    page = await send_relay_request(nodes, RelayRequest(topic=_WAITING))
    return any(one.age_s < 2 * POLL_S for one in page.messages)


class SpaceWaits:
    """Lets the writes of one process wait for the space of deleted objects. They share one poll."""

    def __init__(self, nodes: Nodes, meta: Metadata, limits: Limits, timings: Timings) -> None:
        self._nodes = nodes
        self._meta = MetaCalls(meta, timings)
        self._limits = limits
        self._lock = trio.Lock()
        self._polled_at = -inf
        self._expected_at = -inf  # when space was last known to be on its way

    async def wait(self, refusal: TrilithError, since: float) -> None:
        """Wait briefly before another attempt of a write that was first refused at the time `since`.

        Raises `refusal` if it is not NoSpace, if no space is about to be freed, or after `SPACE_WAIT_S_MAX`.
        """
        if refusal.code != "NoSpace":
            raise refusal
        with trio.move_on_at(since + SPACE_WAIT_S_MAX), suppress(TrilithError):
            async with self._lock:
                if trio.current_time() >= self._expected_at + POLL_S and await self._request_space():
                    self._expected_at = trio.current_time()
            if trio.current_time() < self._expected_at + _STATUS_DELAY_S:
                await trio.sleep(POLL_S)
                return
        raise refusal

    async def report_abandoned_chunks(self, chunk_ids: list[bytes]) -> None:
        """Let the steward delete the chunks of a failed upload immediately, if a disk needs their space."""
        if self._nearly_full_disks():
            with suppress(TrilithError):  # the sweep for orphans finds the chunks later
                await send_relay_request(self._nodes, RelayRequest(ABANDONED_TOPIC, b"".join(chunk_ids)))

    def _nearly_full_disks(self) -> list[NodeStatus]:
        statuses = (one.status for one in self._nodes.status() if one.status is not None)
        return [one for one in statuses if self._limits.is_disk_nearly_full(one.bytes_total, one.bytes_free)]

    async def _request_space(self) -> bool:
        """Request an early garbage collection, and return whether any space is about to be freed."""
        if trio.current_time() >= self._polled_at + POLL_S:  # a drive can fill between two regular polls
            async with trio.open_nursery() as nursery:
                for node in self._nodes.responding_daemons():
                    nursery.start_soon(self._nodes.read_status, node)
            self._polled_at = trio.current_time()
        if (low := self._nearly_full_disks()) and not await self._nodes.space.is_paused():
            garbage = await self._meta.read(ALL_GARBAGE)
            has_garbage = garbage.chunks or garbage.has_trash
            request = RelayRequest(_WAITING, b"\1" if has_garbage else b"", ABANDONED_TOPIC)
            if (await send_relay_request(self._nodes, request)).messages or has_garbage:
                return True
        # A disk that is low on space reports `nearly_full` only after it has emptied its trash and compacted its packs.
        return any(one.state == "ok" and not one.nearly_full for one in low)
