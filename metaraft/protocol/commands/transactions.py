"""Transactions, which apply several object commands atomically, and the commands that were designed for use in
transactions."""

from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.objects import Condition, CopyObject, DeleteObject, PutObject, SetTags
from metaraft.protocol.commands.uploads import CompleteUpload
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.results import ObjectDone, TransactionDone

OPERATIONS_MAX = 100
"""The maximum number of operations in one transaction. DynamoDB has the same limit."""

TRANSACTION_PIECES_MAX = 10_000
"""The maximum total number of full chunks and parts in the objects that one transaction writes. It bounds the time to
apply the transaction, and equals the part limit of one upload."""


class CheckObject(Command[ObjectDone], frozen=True, tag="check_object"):
    """Evaluate a condition on the current version of a key, or on the version `which`, without changing anything.
    `bucket` may be a snapshot alias.

    The result describes that version. If there is no version, or it is a delete marker, the result has an empty ETag
    and `existed` is False. Refused: NoSuchBucket, PreconditionFailed. Unavailable: SourceChanged if `revision` or
    `tags` are given and do not match the version.
    """

    bucket: str
    key: str
    condition: Condition = Condition()
    which: VersionSelector | None = None
    revision: int | None = None
    tags: dict[str, str] | None = None

    level_min, heavy, grows = 3, False, False
    changed_keys = ()


class RenameObject(Command[ObjectDone], frozen=True, tag="rename_object"):
    """Make the current version of `source_key` the current version of `key`, and delete `source_key` like
    `DeleteObject`.

    The new version has its own revision and time, and the bucket's default retention. It inherits all other attributes
    from the source. With versioning, the source's versions stay under their key, behind a delete marker that belongs to
    `owner`. A rename onto the same key only evaluates the conditions. The result describes the new version.

    `source_revision` works as in `CopyObject`. Refused: NoSuchBucket, NoSuchKey, PreconditionFailed, InvalidKey,
    InvalidOwner, an unusable named key; QuotaExceeded only if the source's version is kept.
    """

    bucket: str
    source_key: str
    key: str
    source_condition: Condition = Condition()
    condition: Condition = Condition()
    source_revision: int | None = None
    owner: str = ""

    level_min, heavy, grows = 3, True, True

    @property
    def changed_keys(self) -> tuple[str, str]:
        return self.source_key, self.key


type Operation = PutObject | CopyObject | CompleteUpload | DeleteObject | SetTags | CheckObject | RenameObject


class Transact(Command[TransactionDone], frozen=True, tag="transact"):
    """Apply up to `OPERATIONS_MAX` operations atomically and in order. Each operation sees the effects of the earlier
    ones.

    Each operation gets its own revisions, and all share one timestamp. If an operation fails, none has an effect, and
    the result is that error, with the operation's index in the detail `operation`. Completing an upload that is already
    completed fails with NoSuchUpload.

    A `PutObject` may represent a copy whose bytes were stored again. `copies` then has a check of the copy's source
    under the operation's index, and change feeds record a copy.

    `request` is a digest of the client's request. The result repeats it, and a refusal has it in the detail `request`.
    The caller can thus detect that an idempotency key was first used for a different request.

    A command without operations only fetches the stored result for its idempotency key. Unavailable: NotApplied if
    there is no such result; NotDurable. Refused: TransactionTooLarge.
    """

    operations: tuple[Operation, ...]
    copies: dict[int, CheckObject] = {}
    request: str = ""

    level_min, heavy = 3, True

    @property
    def grows(self) -> bool:
        return any(operation.grows for operation in self.operations)

    @property
    def changed_keys(self) -> tuple[str, ...]:
        return tuple(key for operation in self.operations for key in operation.changed_keys)


type TransactionCommand = Transact | CheckObject | RenameObject
