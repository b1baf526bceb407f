"""A sample has all chunks of a small cluster, and estimates each scheme of a large one from few pages."""

from collections import Counter

import pytest

from api.core.data.chunk_sample import SAMPLE_RANGES, read_chunk_sample
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.chunks import ListChunks
from tests.metaraft.metadata import acks, put_chunks, with_bucket


@pytest.mark.parametrize(("limit", "error"), [(1000, 0), (30, 0.1)])
async def test_the_weights_add_up_to_the_chunks_of_each_scheme(limit, error):
    metadata, queries = with_bucket(disks=3), []
    metadata.do(CreateBucket("two", "o", Replicated(2)))
    metadata.do(put_chunks("few", range(7), acks(1, 2), bucket="two", bucket_id=2, scheme=Replicated(2)))
    for key in "abcdefgh":
        metadata.do(put_chunks(key, [(key, number) for number in range(500)], acks(1, 2)))

    class Calls:
        async def read(self, query):
            queries.append(query)
            return metadata.ask(query)

    found = Counter()
    for chunk, weight in await read_chunk_sample(Calls(), ListChunks(limit=limit)):
        found[chunk.scheme.n] += weight
    assert found == {2: 7, 3: pytest.approx(4000, rel=error)}
    assert len(queries) <= SAMPLE_RANGES + 2
