"""The keys whose reads may be changed by entries that a leader has proposed and its database lacks. No I/O.

They count from the proposal on, not from the answer: once an entry is committed, a follower may apply it before the
leader does, and show it in a backup or in a read that it had confirmed as the previous leader.
"""

from functools import reduce
from operator import or_

import msgspec

from metaraft.direct.notices import ALL_KEYS, key_bit
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.chunks import AddHolders
from metaraft.protocol.commands.objects import DeleteObject, PutObject
from metaraft.protocol.commands.uploads import PutPart
from metaraft.protocol.envelope import Batch, Envelope

_decode_batch = msgspec.msgpack.Decoder(Batch).decode
_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode


class UnappliedKeys:
    """`keys` is their set of hashes (`metaraft.direct.notices`)."""

    def __init__(self) -> None:
        self.keys = 0
        self._by_index: dict[int, int] = {}

    def note_proposed(self, index: int, batch: bytes) -> None:
        """An encoded batch has got this place in the log; a batch of an earlier term may have had it before."""
        commands = [_decode_envelope(raw).command for raw in _decode_batch(batch).envelopes]
        self._by_index[index] = keys = reduce(or_, map(_keys_of, commands), 0)
        self.keys |= keys

    def note_applied(self, applied: int) -> None:
        """The transactions of all entries up to this index have ended."""
        self._by_index = {index: keys for index, keys in self._by_index.items() if index > applied}
        self.keys = reduce(or_, self._by_index.values(), 0)


def _keys_of(command: AnyCommand) -> int:
    match command:
        case PutObject(key=key) | DeleteObject(key=key):
            return key_bit(key)
        case PutPart() | AddHolders():  # they may add holders to an object's chunks, which a read need not name
            return 0
        case _:
            return ALL_KEYS
