"""The disk space that is preallocated for the journal and the database, and what a member accepts when its disk is
full.

Rules:
* The journal and the database each preallocate a piece of `piece` bytes, and the next piece once less than half of it
  is left. They also do so while the disk is low on space, but only if two pieces are free. So other files on the disk
  (logs, marker files, a snapshot) are left at least as much space as is allocated, and the last bytes are never used.
* When less than a quarter of a piece is left (`is_used_up`), the member gets no new commands, not even deletes
  (`metaraft.server.health_reports`). That quarter is for entries that are already in flight: two at the leader, and at
  a follower those that arrive until its next report, a second later. An entry that does not fit is not appended to the
  log. A follower drops the message, as a network might, and receives it again. A leader refuses the waiting commands.
* At the leader, the last sixteenth is reserved for what a cluster needs to elect a leader and to be repaired: votes, a
  leader's first entry, MARK records and membership changes. Each has a few hundred bytes, and they come one at a time.
  A follower with only that reserve left accepts nothing, as if it were down. If its disk cannot get more space, the
  member must be replaced.

This module does no I/O.
"""

from collections.abc import Iterable

import msgspec

from metaraft.journal.records import RECORD_BYTES
from metaraft.raft.messages import AppendEntries, Message

SMALL_APPEND_BYTES_MAX = 4096
"""The size of the largest AppendEntries that a follower accepts when its database's preallocated space is used up. It
is enough for a new leader's first entry and a membership change."""


class Preallocation(msgspec.Struct, frozen=True):
    """The preallocated space of a file: `left` bytes are still unused, and more is allocated `piece` bytes at a
    time."""

    left: int
    piece: int

    @property
    def needs_next_piece(self) -> bool:
        """Whether so little preallocated space is left that the next piece should be allocated."""
        return self.left < self.piece // 2

    @property
    def is_used_up(self) -> bool:
        """Whether so little preallocated space is left that new commands must be refused."""
        return self.left < self.piece // 4

    @property
    def reserved_bytes(self) -> int:
        """The preallocated bytes that are reserved for elections and membership changes, and that commands may not
        use."""
        return self.piece // 16


def can_preallocate(free: int, size: int) -> bool:
    """Return whether `size` bytes may be preallocated on a disk that has `free` bytes of free space."""
    return free >= 2 * size


def journal_bytes_needed(message: Message) -> int:
    """Return the number of bytes that a message adds to the journal, not counting votes."""
    if type(message) is not AppendEntries or not message.entries:
        return 0
    return sum([RECORD_BYTES + len(data) for _, data in message.entries])


def filter_messages_that_fit(
    inbox: Iterable[tuple[int, str, Message]], journal: Preallocation, database: Preallocation
) -> list[tuple[int, str, Message]]:
    """Return the Raft messages that fit in the member's remaining preallocated disk space. The others are treated as
    lost in the network."""
    left, accepted = journal.left - journal.reserved_bytes, []
    for slot, incarnation, message in inbox:
        size = journal_bytes_needed(message)
        if size > 0:
            if (
                size > left
                or database.left < database.reserved_bytes
                or (database.is_used_up and size > SMALL_APPEND_BYTES_MAX)
            ):
                continue
            left -= size
        accepted.append((slot, incarnation, message))
    return accepted
