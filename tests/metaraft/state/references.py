"""References counted by going through all rows, to compare with the chunk rows."""

from collections import Counter

from metaraft.protocol.commands.chunks import ConvertChunks
from metaraft.protocol.model import AssembledBody, Parts, Version
from metaraft.protocol.results import ChunksConverted
from metaraft.rows.schema import UPLOAD_ID_BYTES, Kind
from tests.metaraft.metadata import Metadata
from tests.metaraft.state.model import Counts
from tests.metaraft.versions import chunk_rows, counted, decode, part_rows, trashed


def recount(metadata: Metadata) -> Counts:
    """The references of all versions and uploads, by scheme and chunk id. With those in the trash they are exactly what
    the chunk rows count."""
    found: Counts = Counter()
    uploads: dict[bytes, set[int]] = {}
    for key, value in metadata.rows.items():
        if key[0] == Kind.VERSION:
            match decode(value, type=Version).body:
                case Parts(parts):
                    for part in parts:
                        found += counted(part.scheme, part.chunks)
                case AssembledBody(upload_id, parts):
                    uploads[upload_id] = {number for number, _ in parts}
        elif key[0] == Kind.UPLOAD:
            upload_id = key[-UPLOAD_ID_BYTES:]
            uploads[upload_id] = {*part_rows(metadata, upload_id)}
    for upload_id, numbers in uploads.items():
        rows = part_rows(metadata, upload_id)
        for number in numbers:
            found += counted(rows[number].head.scheme, rows[number].chunks)
    total = found + trashed(metadata)
    rows = chunk_rows(metadata)
    assert {place: row.count for place, row in rows.items() if row.count} == total
    assert sum(row.count == 0 for row in rows.values()) == sum(key[0] == Kind.ZERO for key, _ in metadata.rows.items())
    assert not any(row.garbage and row.count for row in rows.values())
    return found


def convert(metadata: Metadata, limit: int = 1000) -> list[ChunksConverted]:
    """Convert until nothing is left; the counts are exact at each step."""
    steps: list[ChunksConverted] = []
    while not steps or steps[-1].more:
        done = metadata.do(ConvertChunks(limit))
        assert isinstance(done, ChunksConverted), done
        recount(metadata)
        steps.append(done)
    return steps
