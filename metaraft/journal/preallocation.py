"""Disk space preallocated for journal and database, and what a member still accepts when the disk is full. No I/O.

Rules:
* Journal and database each preallocate a piece of `piece` bytes, and the next one once less than half of it is left.
  They do so also while the disk is short of space, but only if two pieces are free. So as much is left for other files
  on the disk (logs, notes, a snapshot) as is allocated, and the last bytes are never taken.
* When less than a quarter of a piece is left (`used_up`), the member gets no additional commands, not even deletes
  (`metaraft.server.health_reports`). That quarter is for entries already on their way: two at the leader, and at a
  follower those that arrive until its next report, a second later. What does not fit is not appended to the log. A
  follower drops the message, as a network might, and receives it again; a leader refuses the waiting commands.
* The last sixteenth is reserved for what a cluster needs to elect a leader and to be repaired, at the leader: votes, a
  leader's first entry, marks, and membership changes, of some hundred bytes each, one at a time. A follower with no
  more than that accepts nothing, as if it were down. If its disk cannot get more space, the member must be replaced.
"""

from collections.abc import Iterable

import msgspec

from metaraft.journal.records import RECORD_BYTES
from metaraft.raft.messages import AppendEntries, Message

SMALL_BYTES_MAX = 4096
"""Size of an append that may hold only the first entry of a leader and a membership change."""


class Preallocation(msgspec.Struct, frozen=True):
    """Preallocated bytes `left`; space is allocated by the `piece`."""

    left: int
    piece: int

    @property
    def wanted(self) -> bool:
        """Whether to allocate the next piece."""
        return self.left < self.piece // 2

    @property
    def used_up(self) -> bool:
        """Whether to refuse commands."""
        return self.left < self.piece // 4

    @property
    def reserve(self) -> int:
        """Bytes that commands may not use."""
        return self.piece // 16


def can_preallocate(free: int, size: int) -> bool:
    """Whether `size` bytes may be preallocated on a disk with `free` bytes."""
    return free >= 2 * size


def journal_bytes(message: Message) -> int:
    """Bytes that a message adds to the journal, not counting votes."""
    if type(message) is not AppendEntries or not message.entries:
        return 0
    return sum([RECORD_BYTES + len(data) for _, data in message.entries])


def accepted_when_full(
    inbox: Iterable[tuple[int, str, Message]], journal: Preallocation, database: Preallocation
) -> list[tuple[int, str, Message]]:
    """The messages to accept while no more space can be allocated; the others count as lost in the network."""
    left, accepted = journal.left - journal.reserve, []
    for slot, incarnation, message in inbox:
        size = journal_bytes(message)
        if size > 0:
            if size > left or database.left < database.reserve or (database.used_up and size > SMALL_BYTES_MAX):
                continue
            left -= size
        accepted.append((slot, incarnation, message))
    return accepted
