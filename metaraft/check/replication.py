"""Compares the backlogs of replication with their counters and their versions, for `trilith check`. Pure reads."""

from collections.abc import Iterator

from metaraft.rows import replication as stored
from metaraft.rows.lookups import rows_below
from metaraft.rows.schema import Reader, version_key, versions_key


def wrong_backlogs(rows: Reader, space: int) -> Iterator[str]:
    """A line for each link whose rows disagree."""
    for link in stored.all_links(rows, space):
        if link.removed:
            continue
        start = stored.backlog_key(space, link.link_id, b"k")
        waiting = size = failed = stray = 0
        for _, value in rows_below(rows, start):
            one = stored.decode_waiting(value)
            waiting, size, failed = waiting + 1, size + one.size, failed + one.failed
            version = version_key(versions_key(space, link.bucket_id, one.key.encode()), one.revision)
            stray += rows.get(version) is None or rows.get(stored.date_key(space, link.link_id, one)) is None
        express = stored.backlog_key(space, link.link_id, b"e")
        for row_key, _ in rows_below(rows, express):
            stray += stored.next_waiting(rows, space, link.link_id, row_key[len(express) : -1].decode()) is None
        name = f"the backlog of {link.bucket} for the target {link.target}"
        if (waiting, size, failed) != (link.waiting, link.waiting_bytes, link.failed):
            counted = f"{link.waiting}, {link.waiting_bytes} and {link.failed}"
            yield f"{name} has {waiting} versions, {size} bytes and {failed} failures, but counts {counted}"
        if stray:
            yield f"{name} has {stray} rows without a version or a date"
