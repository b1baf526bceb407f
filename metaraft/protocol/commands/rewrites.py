"""Commands that rewrite the content of a queued version, for example to encrypt or compress it.
`metaraft.state.rewrites` has the rules.

They identify the version by its key and revision. Refused: NoSuchBucket, StaleSteward; NotQueued if the version has
been deleted or rewritten, or if its target format has changed.
"""

from typing import ClassVar

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import ChunkRef, Inline, Scheme

STAGED_ROWS_MAX = 1000
"""The maximum number of chunk, stripe and fragment rows that one `StagePart` may write, which bounds the time to apply
it."""

ATTEMPT_ID_BYTES = 16


def staged_references_max(scheme: Scheme) -> int:
    """Return the maximum number of chunk references that one `StagePart` may contain under this scheme."""
    return STAGED_ROWS_MAX // (1 + scheme.disks)


class EncryptExisting(Command[Done], frozen=True, tag="encrypt_existing"):
    """Request that all unencrypted versions of a bucket are encrypted with the bucket's default encryption. The request
    stays in force as long as the bucket has default encryption.

    Refused: NoSuchBucket; InvalidBucketState if the bucket does not encrypt new objects.
    """

    bucket: str

    level_min, heavy, grows = 3, False, False


class StagePart(Command[Done], frozen=True, tag="stage_part"):
    """Add chunk references to the draft of a version that is being rewritten. `attempt` identifies the draft. The
    references belong to the part `number`, starting at the reference index `start`.

    Parts are staged in order. A `start` of 0 restarts the part, and the first part of a new `attempt` starts a new
    draft. A draft that encrypts has an `encryption`, and newly encrypted chunks come with the `seal` of their part.
    `compress` and `decompress` must match the goal of the rewrite; with either, `offset` is the position of the
    references in their part. Any other draft repeats the version's references, and needs no `chunks` for a part that
    already has the `scheme`.

    Also refused: DraftChanged if this command does not continue where the draft ends, BadBody, BadCommand. Unavailable:
    PutAgain.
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
    """Finish rewriting an object version: replace its content with the completed new copy (the draft) `attempt`, or
    replace an inline body with `inline`. A version that is being encrypted gets the `encryption`. Its other attributes
    do not change, and object lock does not prevent the rewrite.

    Also refused: DraftChanged, BadBody, an unusable named key; NotDurable if the draft has lost too many disks, which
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


class RecordRewriteError(Command[Done], frozen=True, tag="note_rewrite_error"):
    """Record why a version could not be rewritten.

    With an empty `key`, the error applies to all versions that are assigned to the sending steward, and an empty
    `message` clears that error.
    """

    bucket: str
    key: str
    revision: int
    code: str
    message: str
    epoch: int = 0

    level_min, heavy, grows = 3, False, False
    changed_keys = ()


type RewriteCommand = EncryptExisting | StagePart | Rewrite | RecordRewriteError
