"""The messages between Raft members: a closed, tagged union in msgpack.

Rules:
* Every message has its sender's term, and is sent with its sender's incarnation. A response also has the incarnation
  that it is addressed to (`requester`), because another incarnation may have, or have had, the same slot.
* Each append and each round of vote requests has a number that its sender never reuses within a term. A response
  repeats the term and the number. A response that matches no open request is dropped.
* The response to an accepted append has the index up to which the follower's log matches the leader's and is synced.
* `decode_message` checks the size before decoding, and creates only the structs of this module.

Source: Ongaro and Ousterhout, 'In Search of an Understandable Consensus Algorithm' (2014), figure 2; Ongaro's
dissertation for pre-vote (9.6) and leadership transfer (3.10); etcd's raft for the conflict hint
(`findConflictByTerm`).
"""

import msgspec

from cluster.errors import UNDECODABLE, Refused


class PreVote(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A request that checks whether a vote would be granted, sent before the sender raises its term.

    `term` is the sender's current term.
    """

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
    """A request for a vote in `term`, which may be repeated within the term.

    `transfer` means that the leader has started this election to transfer leadership.
    """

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
    """Raft's AppendEntries request, which is a heartbeat if it has no entries.

    `entries` are (term, data) pairs that follow the entry at `prev_index`, whose term is `prev_term`.
    """

    term: int
    sequence: int
    commit: int
    prev_index: int
    prev_term: int
    entries: tuple[tuple[int, bytes], ...] = ()


class AppendResponse(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Response to `AppendEntries`.

    If `accepted`, the logs match up to `index`. Otherwise the follower's log cannot match above `index`, and the
    follower's entry there has the term `hint_term`. If `term` is higher than the request's, the response only reports
    the newer term.
    """

    term: int
    sequence: int
    accepted: bool
    index: int
    hint_term: int = 0
    requester: str = ""


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """A leader's request that the receiver campaign immediately, without a pre-vote, in order to take over
    leadership."""

    term: int


class EntriesLost(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """A leader's message that notifies a follower that it has lost entries which it had acknowledged.

    In this `term`, the follower acknowledged the log up to `index`, but it has since reported a log that does not match
    that far. So its disk was reset to an older state, or lost synced data. `index_term` is the term of the entry at
    `index`, or 0 if the leader has compacted that entry.
    """

    term: int
    incarnation: str
    index: int
    index_term: int


class SlowSync(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """A keep-alive message: the sender is running, but has been waiting `waited_ms` for its disk.

    It goes to all members once per heartbeat interval. It promises nothing, so `term` need not be synced. `leader` is
    the sender's leader in that term. An idle leader also sends this message as a heartbeat, with a wait of 0.
    """

    term: int
    leader: int | None
    waited_ms: int


HUNG_SYNC_S = 10.0
"""The sync duration above which a member stops delaying elections with `SlowSync` keep-alive messages, so that the
other members continue without it."""


type Request = PreVote | RequestVote | AppendEntries | TimeoutNow | EntriesLost | SlowSync
type Response = PreVoteResponse | VoteResponse | AppendResponse
type Message = Request | Response

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[tuple[str, Message]] = msgspec.msgpack.Decoder(tuple[str, Message])
_NUMBERS_MAX = 1 << 63


def get_requester_incarnation(message: Message) -> str | None:
    """Return the incarnation (the id of a member's data) that a response is addressed to, or None if the message is a
    request."""
    requester: str | None = getattr(message, "requester", None)
    return requester


def encode_message(incarnation: str, message: Message) -> bytes:
    return _encoder.encode((incarnation, message))


def decode_message(body: bytes | memoryview, bytes_max: int) -> tuple[str, Message]:
    """Decode a frame's body, and return the sender's incarnation and the message.

    Raises Refused if the body exceeds `bytes_max` (MessageTooLarge), or is malformed or invalid (BadMessage).
    """
    if len(body) > bytes_max:
        raise Refused("MessageTooLarge", f"a Raft message has {len(body)} bytes; at most {bytes_max} are allowed")
    try:
        incarnation, message = _decoder.decode(body)
    except UNDECODABLE as error:
        raise Refused("BadMessage", f"a Raft message cannot be decoded: {error}") from error
    reason = find_invalid_reason(message)
    if reason is not None:
        raise Refused("BadMessage", f"invalid Raft message: {reason}")
    return incarnation, message


def find_invalid_reason(message: Message) -> str | None:
    """Return the reason why no correct member can have sent this message, or None if the message is valid.

    Numbers must be non-negative and fit in 63 bits, and the terms of the entries must never decrease.
    """
    for value in msgspec.structs.astuple(message):
        if type(value) is int and not 0 <= value < _NUMBERS_MAX:
            return f"a number is out of range: {value}"
    if type(message) is not AppendEntries:
        return None
    if message.prev_index < 1:
        return f"the previous log index is {message.prev_index}, but indexes start at 1"
    before = message.prev_term
    for term, _ in message.entries:
        if term < before:
            return f"the terms of the entries decrease from {before} to {term}"
        before = term
    if before > message.term:
        return f"an entry has term {before}, which is higher than the message's term {message.term}"
    return None
