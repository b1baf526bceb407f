"""What an edge and its origin send to each other, over the origin's object port.

An edge forwards a client's request unchanged, with its own credential and the client's address. If the response would
have bytes of plain chunks, the origin sends its status and headers with `References` as the body. The edge fetches the
blocks that it lacks by the call `blocks`, for which each reference has a ticket.

A call is a POST with a MessagePack body. The edge removes all headers with `PREFIX` from what it forwards, in both
directions. So a client can neither make a call nor see a reference.
"""

import msgspec

from cluster.errors import UNDECODABLE, Refused
from cluster.limits import MIB
from metaraft.protocol.model import ChunkRef

PREFIX = "x-trilith-edge"

CREDENTIAL = PREFIX
"""Request header: the secret part of the edge's token."""

CLIENT = f"{PREFIX}-client"
"""Request header: the client's address, its scheme and perhaps its version of TLS, separated by spaces."""

CLAIMED = f"{PREFIX}-claimed"
"""Request header: the addresses of `Request.claimed`, separated by spaces."""

FRAMES = f"{PREFIX}-frames"
"""Request header: `zstd` if the edge reads compressed chunks. Any other edge gets their content, as a client does."""

CALL = f"{PREFIX}-call"
"""Request header: the name of a call. The request is then the edge's own."""

CALL_PATH = b"/_edge/"
"""The path of a call is this and its name, for the logs alone. No bucket has such a name."""

BODY = f"{PREFIX}-body"
"""Response header: `references` or `content`. It also shows that the origin has read the headers above."""

TAGS = f"{PREFIX}-tags"
"""Response header of a read that the edge may answer alone next time: the tags that evict it, with spaces between."""

ERROR = f"{PREFIX}-error"
"""Response header of a call that has failed. The body is a `WireError`."""

MESSAGE_BYTES_MAX = MIB
"""Size of the body of a call, and of `References`."""

REFERENCES_MAX = 1024
"""References in one message: 8 GiB of whole chunks in about 170 KB, or 270 KB if they are compressed."""

TICKET_S = 600
"""How long the ticket of a chunk is valid."""

DOWNLOAD_S = 86400
"""How long the ticket of a download is valid. A client may pause that long (`limits.send_idle_s`)."""


class Reference(ChunkRef, frozen=True, array_like=True):
    """A reference whose `ticket` allows fetching its blocks. An older edge cannot decode one with frames, and so fails
    if a version is compressed during its download."""

    ticket: bytes

    def cover(self, start: int, stop: int) -> tuple[int, int]:
        """The start and stop of the stored bytes that have the bytes [start, stop) of the chunk's content."""
        return (start, stop) if self.frames is None else self.frames.cover(start, stop)


class References(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive references from byte `start` of a response's body on, which has `size` bytes in all.

    `ticket` allows asking for the references of any byte of that body, and so for new tickets of chunks.
    """

    size: int
    start: int
    chunks: tuple[Reference, ...]
    ticket: bytes


class GetReferences(msgspec.Struct, frozen=True, array_like=True):
    """The call `references`. Its result is `References` from byte `start` of the body on."""

    ticket: bytes
    start: int


class GetBlocks(msgspec.Struct, frozen=True, array_like=True):
    """The call `blocks`. Its result is the chunk's hash list, followed by the blocks [first, stop)."""

    ticket: bytes
    first: int
    stop: int


encode = msgspec.msgpack.Encoder().encode


def decode[T](message: bytes, shape: type[T]) -> T:
    """Raises Refused (InvalidArgument)."""
    try:
        return msgspec.msgpack.decode(message, type=shape)
    except UNDECODABLE as error:
        raise Refused("InvalidArgument", f"a message between edge and origin is invalid: {error}") from error
