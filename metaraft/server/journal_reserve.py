"""Reserves the journal's preallocated space for deletes while the drive is full. Does no I/O.

A steward renews its lease and checks for garbage every few seconds, which would use up that space within a day. So
these commands are refused once the metadata has been unchanged for long enough to free all garbage. The next change,
such as a delete, allows them again.
"""

import msgspec

from cluster.errors import UNDECODABLE, Unavailable
from cluster.limits import Timings
from metaraft.protocol.commands.chunks import MarkGarbage, ReleaseChunkReferences
from metaraft.protocol.commands.steward import RenewShare
from metaraft.protocol.envelope import Envelope

_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode


class JournalSpaceReserve:
    def __init__(self, timings: Timings) -> None:
        self._quiet_s = 2 * timings.horizon_full_s + 60
        self._changes = -1
        self._changed_at = 0.0
        self._is_reserving = False

    def update(self, changes: int, now: float, *, is_full: bool) -> None:
        """Decide whether background commands are refused in order to keep the journal's remaining space for deletes.

        `changes` is the state machine's change counter. `is_full` means that the journal cannot allocate more space.
        """
        if changes != self._changes or not is_full:
            self._changes, self._changed_at = changes, now
        self._is_reserving = now > self._changed_at + self._quiet_s

    def check_command(self, envelope: bytes) -> Unavailable | None:
        """Return an error if this is a steward's background command that must wait in order to save journal space on a
        full drive, otherwise None."""
        if not self._is_reserving:
            return None
        try:
            command = _decode_envelope(envelope).command
        except UNDECODABLE:
            return None
        if isinstance(command, ReleaseChunkReferences | MarkGarbage) or (
            isinstance(command, RenewShare) and command.is_working
        ):
            return Unavailable(
                "NoSpace", "the metadata drive is full, so garbage collection is paused until the next delete"
            )
        return None
