"""The rows of chunks, read by short names."""

from metaraft.protocol.model import Chunk, Scheme
from metaraft.protocol.queries.chunks import GetHolders, HoldersFound
from tests.metaraft.metadata import COPIES, Metadata, chunk_id


def chunk(metadata: Metadata, name: object, scheme: Scheme = COPIES) -> Chunk | None:
    found = metadata.ask(GetHolders(scheme, (chunk_id(name),)))
    assert isinstance(found, HoldersFound)
    return found.chunks.get(chunk_id(name))


def holders(metadata: Metadata, name: object) -> set[int]:
    found = chunk(metadata, name)
    return set() if found is None else {disk[0] for disk in found.holders}
