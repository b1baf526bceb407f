"""Brings the pages that commands will need into the page cache, in parallel threads. It changes no row.

Commands are applied one after the other, so a cold page would delay all later commands. The leader therefore prefetches
before it proposes a command, and a follower before it applies a slice of entries.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress

import msgspec
import trio

from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.envelope import Batch, Envelope
from metaraft.protocol.model import Parts
from metaraft.raft.log import Entry
from metaraft.raft.membership import is_batch
from metaraft.rows.cold_pages import Readers
from metaraft.rows.overlay import Overlay
from metaraft.rows.schema import Reader, chunk_key, scheme_bytes, stripe_key, versions_key
from metaraft.state.machine import rehearse

PREFETCH_S_MAX = 1.0
"""A command is proposed after this time in any case (chosen: half of a client's attempt)."""

PREFETCHING_MAX = 48
"""Commands that the leader prefetches for at a time. It proposes further commands at once (chosen)."""

_THREADS = 16  # for one slice; the other threads stay free for queries

_decode_batch = msgspec.msgpack.Decoder(Batch).decode
_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode


async def prefetch_command(readers: Readers, envelope: bytes) -> None:
    """Prefetch for an encoded envelope, which may be invalid. Raises lmdb.Error."""
    with trio.move_on_after(PREFETCH_S_MAX):
        await readers.read_in_thread(_prefetch, [envelope])


async def prefetch_entries(readers: Readers, entries: Sequence[Entry]) -> None:
    """Prefetch for all commands of these entries. Errors are left to the state machine, which meets them too."""
    with suppress(Exception):
        envelopes = [raw for entry in entries if is_batch(entry.data) for raw in _decode_batch(entry.data).envelopes]
        shared = iter(envelopes)
        async with trio.open_nursery() as nursery:
            for _ in range(min(len(envelopes) - 1, _THREADS)):
                nursery.start_soon(readers.read_in_thread, _prefetch, shared)


def _prefetch(rows: Reader, envelopes: Iterable[bytes | msgspec.Raw]) -> None:
    for encoded in envelopes:
        with suppress(Exception):  # nothing has checked the command, and these rows may be older than it assumes
            for key in _written_keys(rows, _decode_envelope(encoded)):
                rows.first(key, key)


def _written_keys(rows: Reader, envelope: Envelope) -> Iterable[bytes]:
    command, space = envelope.command, envelope.space
    if type(command) is not PutObject:  # for this most frequent command, a rehearsal would double the member's work
        rehearse(overlay := Overlay(rows, {}), space, command)
        return overlay.written
    keys = [versions_key(space, command.bucket_id, command.key.encode())]
    if isinstance(command.body, Parts):
        scheme = scheme_bytes(command.body.parts[0].scheme)
        for chunk in command.chunks:
            keys.append((stripe_key if chunk.fragments else chunk_key)(space, scheme, chunk.chunk_id))
            keys += [chunk_key(space, scheme, fragment.fragment_id) for fragment in chunk.fragments]
    return keys
