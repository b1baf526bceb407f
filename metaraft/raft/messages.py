"""Messages between Raft members: a closed, tagged union in msgpack.

Rules:
* Every message has its sender's term, and is sent with its sender's incarnation. A response names the incarnation that
  it is for (`requester`): another one may have, or have had, the same slot.
* An append, and each round of vote requests, has a number that its sender never reuses in a term. A response repeats
  term and number; one that matches no open request is dropped.
* An accepted append's response has the index up to which the follower's log matches the leader's and is synced.
* The size is checked before decoding (`decode_message`), which creates only the structs in this module.

Source: Ongaro and Ousterhout, 'In Search of an Understandable Consensus Algorithm' (2014), figure 2; Ongaro's
dissertation for pre-vote (9.6) and leadership transfer (3.10); etcd's raft for the conflict hint
(`findConflictByTerm`).
"""

import msgspec

from cluster.errors import UNDECODABLE, Refused


class PreVote(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Asks whether a vote would be granted, before the sender raises its term; `term` is its present one."""

    term: int
    round: int
    last_index: int
    last_term: int


class PreVoteResponse(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Response to `PreVote`. `requester_term` is the requester's term, `term` the responder's."""

    term: int
    requester_term: int
    round: int
    granted: bool
    requester: str = ""


class RequestVote(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Asks for a vote in `term`. May be repeated within the term. `transfer`: the leader has started this election."""

    term: int
    last_index: int
    last_term: int
    transfer: bool = False


class VoteResponse(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Response to `RequestVote`: the responder's term, and whether the requester has its vote in that term."""

    term: int
    granted: bool
    requester: str = ""


class AppendEntries(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """AppendEntries: entries as (term, data) that follow (`prev_index`, `prev_term`); a heartbeat if there are none."""

    term: int
    sequence: int
    commit: int
    prev_index: int
    prev_term: int
    entries: tuple[tuple[int, bytes], ...] = ()


class AppendResponse(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Response to `AppendEntries`. Accepted: the logs match up to `index`. Not accepted: the follower's log cannot
    match above `index`, where its term is `hint_term`. If `term` is above the append's, it only reports the newer
    term."""

    term: int
    sequence: int
    accepted: bool
    index: int
    hint_term: int = 0
    requester: str = ""


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """From the leader of `term`, which transfers its leadership: campaign at once, without a pre-vote."""

    term: int


class EntriesLost(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """To an incarnation that acknowledged the leader's log up to `index` (whose term is `index_term`; 0: cut off) in
    this `term`, and now reports a log that does not match so far: its disk was reset to an older state, or lost synced
    data."""

    term: int
    incarnation: str
    index: int
    index_term: int


class SlowSync(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """To all members, each heartbeat: the sender is alive, and has waited this long for its disk. It promises nothing,
    so `term` need not be synced. `leader` is the leader that the sender knows in that term. An idle leader also
    sends it, with no wait."""

    term: int
    leader: int | None
    waited_ms: int


SLOW_SYNC_LEVEL = 4
"""Older programs close the connection when they receive a `SlowSync`."""

type Request = PreVote | RequestVote | AppendEntries | TimeoutNow | EntriesLost | SlowSync
type Response = PreVoteResponse | VoteResponse | AppendResponse
type Message = Request | Response

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[tuple[str, Message]] = msgspec.msgpack.Decoder(tuple[str, Message])
_NUMBERS_MAX = 1 << 63


def requester_of(message: Message) -> str | None:
    """The incarnation that a response is for; None for a request."""
    requester: str | None = getattr(message, "requester", None)
    return requester


def encode_message(incarnation: str, message: Message) -> bytes:
    return _encoder.encode((incarnation, message))


def decode_message(body: bytes | memoryview, bytes_max: int) -> tuple[str, Message]:
    """The sender's incarnation and the message from a frame's body. Raises Refused: MessageTooLarge, BadMessage."""
    if len(body) > bytes_max:
        raise Refused("MessageTooLarge", f"a Raft message has {len(body)} bytes; at most {bytes_max} are allowed")
    try:
        incarnation, message = _decoder.decode(body)
    except UNDECODABLE as error:
        raise Refused("BadMessage", f"a Raft message cannot be decoded: {error}") from error
    reason = invalid(message)
    if reason is not None:
        raise Refused("BadMessage", f"invalid Raft message: {reason}")
    return incarnation, message


def invalid(message: Message) -> str | None:
    """Why no member can have sent this, or None. (Numbers have 63 bits and are not negative; terms never fall.)"""
    for value in msgspec.structs.astuple(message):
        if type(value) is int and not 0 <= value < _NUMBERS_MAX:
            return f"a number is out of range: {value}"
    if type(message) is not AppendEntries:
        return None
    if message.prev_index < 1:
        return f"entries follow index {message.prev_index}; the first index is 1"
    before = message.prev_term
    for term, _ in message.entries:
        if term < before:
            return f"its entries' terms fall from {before} to {term}"
        before = term
    if before > message.term:
        return f"it has an entry of term {before}, above its own, {message.term}"
    return None
