"""The relay is bounded in time and size, and a reader learns of each loss."""

from chunkd.protocol.messages import RELAY_KEPT_S, RelayRequest
from chunkd.relay import BYTES_MAX, Relay
from cluster.limits import MIB


def test_a_slow_reader_gets_the_newest_messages_in_pages_after_a_gap():
    relay, found, gaps = Relay(b"boot"), [], []
    page = relay.exchange(RelayRequest(topic="t"), "reader", 0)
    for number in range(20):
        relay.exchange(RelayRequest("t", bytes(MIB)), str(number), 0)
        relay.exchange(RelayRequest("other", b"x"), "other", 0)
    while page.more or not found:
        page = relay.exchange(RelayRequest(topic="t", boot=page.boot, after=page.last), "reader", 1)
        found += [int(one.sender) for one in page.messages]
        gaps.append(page.has_gap)
    assert found == [*range(21 - BYTES_MAX // MIB, 20)]
    assert gaps == [True] + [False] * 7
    assert [relay.has_messages("t", now) for now in (RELAY_KEPT_S, RELAY_KEPT_S + 1)] == [True, False]
