"""The token of a standby, and its calls to the primary's object port. Does no I/O.

A call is a POST to `PATH`, with the credential in the header `CREDENTIAL`. Its body and its response are msgpack.
"""

from typing import Annotated, Any, Literal

import msgspec

from api.protocols.origin.token import EdgeToken, decode_token
from cluster.errors import Refused, Unavailable
from cluster.limits import MIB
from cluster.local.lost_changes import CHANGES_MAX, LostChange
from metaraft.protocol.messages import Method
from metaraft.protocol.node_keys import SharedFiles
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.standbys import LogPage, LogRequest, Predecessor

PATH = b"/_standby"
"""The path of all calls. It is not a valid bucket name."""

CREDENTIAL = "x-trilith-standby"
CALLER = "x-trilith-standby-cluster"
"""The header with the id of the standby's own cluster. It reveals an address that leads back to the standby."""

TOKEN_PREFIX = "trilith-standby-1."  # noqa: S105 - not a secret

FETCHED_CHUNKS_MAX = 128
FETCHED_BYTES_MAX = 4 * MIB
"""The maximum size of the chunks of one call, unless it fetches a single chunk."""

LOOKED_UP_IDS_MAX = 1000

MESSAGE_BYTES_MAX = 16 * MIB


class Hello(msgspec.Struct, frozen=True, tag=True):
    """Check a token without using it up. The response is a `PrimaryIdentity`."""


class Enroll(msgspec.Struct, frozen=True, tag=True):
    """Exchange the token for the standby's own secret, of which `digest` is the hash."""

    digest: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
    recipient: Annotated[bytes, msgspec.Meta(min_length=32, max_length=128)]


class Poll(msgspec.Struct, frozen=True, tag=True):
    """Report the standby's state, and read the log. `setup` is the version of the standby's newest `Setup`."""

    log: LogRequest
    setup: bytes


class CopyDatabase(msgspec.Struct, frozen=True, tag=True):
    """Make a call of `metaraft.snapshot.serve` on the leader. The response has the bytes of the leader's response."""

    method: Method
    body: bytes


class FetchChunks(msgspec.Struct, frozen=True, tag=True):
    """Read chunks as the standby's rows list them. The response has one `FetchedChunk` for each."""

    chunks: Annotated[tuple[ListedChunk, ...], msgspec.Meta(max_length=FETCHED_CHUNKS_MAX)]


class FindReferenced(msgspec.Struct, frozen=True, tag=True):
    """Look up the ids of chunks or fragments. The response says for each whether the primary still references it."""

    ids: Annotated[tuple[bytes, ...], msgspec.Meta(max_length=LOOKED_UP_IDS_MAX)]


class ReportLostChanges(msgspec.Struct, frozen=True, tag=True):
    """Name the changes of access rules that only the replaced primary has. That site makes the call with a token, and
    `keys_hash` describes its keys (`cluster.local.lost_changes`)."""

    changes: Annotated[tuple[LostChange, ...], msgspec.Meta(max_length=CHANGES_MAX)]
    keys_hash: bytes


class Fence(msgspec.Struct, frozen=True, tag=True):
    """Make the primary stop serving. The response has a log index that covers all its acknowledged writes.

    With the number of a `handover`, the response is a `HandoverBegun`. Without one, or below `HANDOVER_LEVEL`, the
    fence is final, and the response is only the index.
    """

    handover: int = 0


class GiveUp(msgspec.Struct, frozen=True, tag=True):
    """Promise never to finish the handovers up to this number, which lets the primary serve again."""

    handover: int


type Call = Hello | Enroll | Poll | CopyDatabase | FetchChunks | FindReferenced | ReportLostChanges | Fence | GiveUp


class FetchedChunk(msgspec.Struct, frozen=True, array_like=True):
    """The bytes of a chunk, or the reason why the primary does not have them."""

    data: bytes = b""
    fault: Literal["", "deleted", "lost"] = ""


class HandoverBegun(msgspec.Struct, frozen=True):
    index: int


FenceResponse: Any = HandoverBegun | int


class PrimaryIdentity(msgspec.Struct, frozen=True):
    cluster_id: str
    predecessor: Predecessor | None
    has_master_key: bool = False


class Setup(msgspec.Struct, frozen=True):
    """The primary's cluster keys and `HostConfigBackup`, encrypted for the standby as the items `keys` and `host`."""

    version: bytes
    sealed: SharedFiles


class Polled(msgspec.Struct, frozen=True):
    """The response to `Poll`. The log up to the entry `head` has all writes that were acknowledged by `now_ms`.

    `revision` is at most that of `head`. `setup` is None if the standby has the current version. `keys_hash` changes
    with the root key and the cluster key.
    """

    page: LogPage
    now_ms: int
    head: int
    revision: int
    bytes_per_s: int
    setup: Setup | None
    keys_hash: bytes = b""


def own_address_error() -> Unavailable:
    return Unavailable("PrimaryUnreachable", "the primary's address leads to the standby itself")


def other_standby_error() -> Refused:
    return Refused("NotPrimary", "the primary's address leads to another standby")


def parse_standby_token(text: str) -> EdgeToken:
    """Decode a standby's token, which has the same fields as an edge's. Raises Refused (BadStandbyToken)."""
    if (token := decode_token(text, TOKEN_PREFIX)) is None:
        advice = f"`trilith standby add NAME` prints one, which begins with {TOKEN_PREFIX}"
        raise Refused("BadStandbyToken", f"this is not a complete standby token; {advice}")
    return token
