"""Raft messages: encoding, and refusal of those that no member can have sent."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.errors import Refused
from metaraft.raft.messages import (
    AppendEntries,
    AppendResponse,
    Message,
    PreVote,
    PreVoteResponse,
    RequestVote,
    TimeoutNow,
    VoteResponse,
    decode_message,
    encode_message,
    find_invalid_reason,
)

NUMBERS = st.integers(0, 2**63 - 1)
ENTRIES = st.lists(st.tuples(st.just(7), st.binary(max_size=50)), max_size=5).map(tuple)
MESSAGES: st.SearchStrategy[Message] = st.one_of(
    st.builds(PreVote, NUMBERS, NUMBERS, NUMBERS, NUMBERS),
    st.builds(PreVoteResponse, NUMBERS, NUMBERS, NUMBERS, st.booleans()),
    st.builds(RequestVote, NUMBERS, NUMBERS, NUMBERS, st.booleans()),
    st.builds(TimeoutNow, NUMBERS),
    st.builds(VoteResponse, NUMBERS, st.booleans()),
    st.builds(
        AppendEntries, st.integers(7, 2**63 - 1), NUMBERS, NUMBERS, st.integers(1, 2**63 - 1), st.just(7), ENTRIES
    ),
    st.builds(AppendResponse, NUMBERS, NUMBERS, st.booleans(), NUMBERS, NUMBERS),
)


@given(st.text(max_size=32), MESSAGES)
def test_a_message_survives_encoding(incarnation: str, message: Message) -> None:
    body = encode_message(incarnation, message)
    assert decode_message(body, len(body)) == (incarnation, message)
    assert decode_message(memoryview(body), len(body)) == (incarnation, message)


@given(st.binary(max_size=200))
def test_any_bytes_decode_to_a_valid_message_or_are_refused(body: bytes) -> None:
    try:
        _, message = decode_message(body, 200)
    except Refused:
        return
    assert find_invalid_reason(message) is None


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (AppendEntries(5, 1, 1, 1, 6), "higher than the message's term"),
        (AppendEntries(5, 1, 1, 1, 1, ((6, b""),)), "higher than the message's term"),
        (AppendEntries(5, 1, 1, 1, 3, ((2, b""),)), "decrease from 3 to 2"),
        (AppendEntries(5, 1, 1, 1, 1, ((4, b""), (3, b""))), "decrease from 4 to 3"),
        (AppendEntries(5, 1, 1, 0, 1), "indexes start at 1"),
        (AppendEntries(5, 1, -1, 1, 1), "out of range"),
        (AppendResponse(1, 1, True, -1), "out of range"),
        (RequestVote(2**63, 1, 1), "out of range"),
        (PreVote(1, 1, -5, 1), "out of range"),
        (PreVoteResponse(-1, 1, 1, True), "out of range"),
        (VoteResponse(-1, True), "out of range"),
        (TimeoutNow(-1), "out of range"),
    ],
)
def test_invalid_messages_are_refused(message: Message, reason: str) -> None:
    with pytest.raises(Refused, match=reason):
        decode_message(encode_message("i", message), 1000)


def test_an_unknown_tag_is_refused() -> None:
    with pytest.raises(Refused, match="cannot be decoded"):
        decode_message(msgspec.msgpack.encode([99, 1, 2]), 1000)
