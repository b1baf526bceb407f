"""Journals with entries of given terms."""

from metaraft.raft.log import Entry
from tests.metaraft.raft.memory_journal import MemoryDisk, MemoryJournal


def journal_of(terms: list[int], first: int = 1) -> MemoryJournal:
    """A synced journal from index `first` on, with entries of these terms, whose data is their index and term."""
    disk = MemoryDisk()
    disk.log = [Entry(index, term, b"%d.%d" % (index, term)) for index, term in enumerate(terms, first)]
    disk.term = max(terms)
    return MemoryJournal(disk)
