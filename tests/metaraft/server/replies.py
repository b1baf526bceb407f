"""A reply that records what it was given."""

import msgspec

from cluster.errors import TrilithError
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.envelope import Batch, Envelope
from metaraft.protocol.messages import decode_commit_response, encode
from metaraft.protocol.results import Result

_decode_result: msgspec.msgpack.Decoder[Result] = msgspec.msgpack.Decoder(Result)


class Kept:
    """Takes the place of `cluster.rpc.server.Reply`."""

    def __init__(self) -> None:
        self.body: bytes | None = None
        self.failure: TrilithError | None = None

    def ok(self, body: bytes) -> None:
        """Record the response."""
        assert self.open
        self.body = body

    def error(self, error: TrilithError) -> None:
        """Record the refusal."""
        assert self.open
        self.failure = error

    @property
    def open(self) -> bool:
        """Whether there is no response yet."""
        return self.body is None and self.failure is None

    @property
    def refusal(self) -> tuple[str, str]:
        """Kind and code of the refusal."""
        assert self.failure is not None
        return self.failure.kind, self.failure.code

    @property
    def result(self) -> Result:
        """The commit's result."""
        assert self.body is not None
        return _decode_result.decode(decode_commit_response(self.body).result)


def envelope(number: int = 1, padding: int = 0, *, version: int = 1, not_after_ms: int = 1000) -> bytes:
    """An encoded envelope with a key of its own."""
    return encode(Envelope(version, 1, number.to_bytes(16, "big"), not_after_ms, Touch(b"x" * padding)))


def batch_of(data: bytes) -> tuple[int, list[bytes]]:
    """State time and encoded envelopes of a batch."""
    batch = msgspec.msgpack.decode(data, type=Batch)
    return batch.state_time_ms, [bytes(raw) for raw in batch.envelopes]
