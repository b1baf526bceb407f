"""Commands that store the content of a queued version again. `metaraft.state.rewrites` has the rules.

They name the version by its key and revision. Refused: NoSuchBucket, StaleSteward; NotQueued if the version is gone,
rewritten, or has another goal by now.
"""

from typing import ClassVar

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import ChunkRef, Inline, Scheme

STAGED_ROWS_MAX = 1000
"""Rows of chunks, stripes and fragments that one `StagePart` may write, which bounds the time to apply it."""

ATTEMPT_BYTES = 16


def staged_references_max(scheme: Scheme) -> int:
    """The most references in one `StagePart`."""
    return STAGED_ROWS_MAX // (1 + scheme.disks)


class EncryptExisting(Command[Done], frozen=True, tag="encrypt_existing"):
    """Have all plain versions of a bucket encrypted as its new objects are, for as long as the bucket encrypts those.
    Refused: NoSuchBucket; InvalidBucketState if the bucket does not encrypt new objects."""

    bucket: str

    level_min, heavy, grows = 3, False, False


class StagePart(Command[Done], frozen=True, tag="stage_part"):
    """Add the references of the part `number`, from its reference `start` on, to the draft `attempt` of a version.

    Parts are staged in order. A `start` of 0 begins the part again, and the first part under a new `attempt` begins a
    new draft. A draft that encrypts has an `encryption`, and encrypted new chunks come with the `seal` of their part.
    `compress` and `decompress` repeat the goal; with either, `offset` is the position of the references in their part.
    Any other draft repeats the version's references; it needs no `chunks` for a part that has the `scheme` already.

    Refused also: DraftChanged if the draft does not continue here, BadBody, BadCommand. Unavailable: PutAgain.
    """

    bucket: str
    key: str
    revision: int
    attempt: bytes
    number: int
    scheme: Scheme
    start: int
    references: tuple[ChunkRef, ...]
    chunks: tuple[StoredChunk, ...]
    seal: bytes = b""
    encryption: Encryption | None = None
    epoch: int = 0
    compress: bool = False
    decompress: bool = False
    offset: int = 0

    added: ClassVar = {"compress": 4, "decompress": 4, "offset": 4}
    level_min, heavy, grows = 3, True, True
    changed_keys = ()


class Rewrite(Command[Done], frozen=True, tag="rewrite"):
    """Replace the content of a version by its complete draft `attempt`, or an inline body by `inline`. A version that
    is to be encrypted gets the `encryption`. All else stays, also under object lock.

    Refused also: DraftChanged, BadBody, an unusable key; NotDurable if the draft has lost too many disks, which
    discards the draft.
    """

    bucket: str
    key: str
    revision: int
    attempt: bytes
    encryption: Encryption | None = None
    inline: Inline | None = None
    epoch: int = 0

    level_min, heavy, grows = 3, True, False

    @property
    def changed_keys(self) -> tuple[str, ...]:
        return (self.key,)


class NoteRewriteError(Command[Done], frozen=True, tag="note_rewrite_error"):
    """Store why a version could not be rewritten; with an empty `key`, why no version of the steward's slices
    can. An empty `message` then says that the obstacle has gone."""

    bucket: str
    key: str
    revision: int
    code: str
    message: str
    epoch: int = 0

    level_min, heavy, grows = 3, False, False
    changed_keys = ()


type RewriteCommand = EncryptExisting | StagePart | Rewrite | NoteRewriteError
