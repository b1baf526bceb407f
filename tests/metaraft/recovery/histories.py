"""Writes a log into the folder of a member that does not run."""

from contextlib import closing

from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.raft.log import Entry
from metaraft.storage.database import Store
from metaraft.storage.member_folder import open_journal, store_directory
from tests.metaraft.metadata import COPIES, START_MS, batch, envelope, key_of

BUCKET = CreateBucket("b", "owner", COPIES)


def log_of(*commands, after=(Entry(1, 0, b""),), term=1):  # noqa: B008
    """A log with one entry for each command, a second apart."""
    log = [*after]
    for index, command in enumerate(commands, len(log) + 1):
        now_ms = START_MS + 1000 * index
        log.append(Entry(index, term, batch(now_ms, [envelope(command, key_of(1000 * term + index), now_ms + 5000)])))
    return log


def write_member(config, slot, log, applied=None):
    """Returns the member's folder, and the set hash of its first `applied` entries."""
    node = config.member[slot - 1]
    with closing(open_journal(config, node)) as journal:
        journal.set_term(log[-1].term, None)
        for entry in log[1:]:
            journal.add(entry.index, entry.term, entry.data)
            journal.sync()
    with closing(
        Store.open(store_directory(config, node), cluster_id=config.cluster_id, limits=config.limits)
    ) as store:
        store.apply(log[:applied])
        return config.path(node.directory), store.summarize().set_hash
