"""The later pages of a search go to all members in turn, but never to one that lags."""

from functools import partial

import pytest
import trio

from cluster.errors import Refused, Unavailable
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.messages import Method, encode
from metaraft.protocol.queries import QueryRequest
from metaraft.protocol.queries.chunks import ListChunks
from metaraft.protocol.shared_reads import MEMBER_SKIP_S, RoundRobinReads
from metaraft.rows.schema import CHUNK_ID_BYTES, SCHEME_BYTES
from metaraft.storage.database import Store
from tests.metaraft.cluster import equal_rows, running_members, soon
from tests.polling import until

LATER_PAGE = ListChunks(bytes(SCHEME_BYTES + CHUNK_ID_BYTES), lacking=1)


async def test_all_current_members_answer_a_search(monkeypatch):
    asked, answer = set(), Store.run_query_with_reader
    monkeypatch.setattr(Store, "run_query_with_reader", lambda store, *rest: asked.add(store) or answer(store, *rest))
    async with running_members() as (_, client):
        await client.commit(Touch(), deadline=soon())
        await until(client.status, equal_rows)
        for query, members in ((ListChunks(LATER_PAGE.cursor), 1), (LATER_PAGE, 3)):
            for _ in range(3):
                assert (await client.read(query, deadline=soon())).chunks == ()
            assert len(asked) == members
        ahead = encode((10**6, encode(QueryRequest(1, LATER_PAGE))))
        assert await client.channel(1).call(Method.READ_AT, ahead, deadline=soon()) == b""
        with pytest.raises(Refused, match="cursor"):
            await client.read(ListChunks(b"x", lacking=1), deadline=soon())


class Echo:
    async def call(self, _method, body, deadline):
        return body


class Released:
    async def call(self, _method, _body, deadline):
        raise Unavailable("NotConnected", "the member is down")


async def test_a_failed_member_is_left_out_for_a_while_and_the_index_is_renewed(autojump_clock):
    async def read_index(_deadline):
        return int(trio.current_time())

    answer = partial(RoundRobinReads({1: Released(), 2: Echo()}, read_index).read_from_next_member, b"query", 1000)
    assert [await answer() for _ in range(3)] == [b"", *[encode((0, b"query"))] * 2]
    await trio.sleep(2 * MEMBER_SKIP_S)
    assert [await answer() for _ in range(2)] == [encode((int(2 * MEMBER_SKIP_S), b"query")), b""]
