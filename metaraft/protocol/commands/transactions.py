"""Transactions, which apply several commands on objects together or not at all, and the commands made for them."""

from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.objects import Condition, CopyObject, DeleteObject, PutObject, SetTags
from metaraft.protocol.commands.uploads import CompleteUpload
from metaraft.protocol.model import Which
from metaraft.protocol.results import ObjectDone, Transacted

OPERATIONS_MAX = 100
"""Operations of one transaction (DynamoDB allows as many)."""

PIECES_MAX = 10_000
"""Full chunks and parts in the objects that one transaction writes, which bounds the time to apply it (one
upload has at most as many parts)."""


class CheckObject(Command[ObjectDone], frozen=True, tag="check_object"):
    """Evaluate a condition on the current version of a key, or on the version `which`, and change nothing.
    `bucket` may be an alias.

    The result describes that version. Without one, or for a delete marker, it has an empty ETag and `existed` is False.
    Refused: NoSuchBucket, PreconditionFailed. Unavailable: SourceChanged if `revision` or `tags` are given, and the
    version does not have them.
    """

    bucket: str
    key: str
    condition: Condition = Condition()
    which: Which | None = None
    revision: int | None = None
    tags: dict[str, str] | None = None

    level_min, heavy, grows = 3, False, False
    changed_keys = ()


class RenameObject(Command[ObjectDone], frozen=True, tag="rename_object"):
    """Make the current version of `source_key` the current version of `key`, and delete `source_key` like DeleteObject.

    The new version has its own revision and time, and the bucket's default retention. All else is that of the source.
    With versioning the source's versions stay under their key, behind a delete marker that belongs to `owner`. A rename
    onto the same key only evaluates the conditions. The result describes the new version.

    `source_revision` is as in CopyObject. Refused: NoSuchBucket, NoSuchKey, PreconditionFailed, InvalidKey,
    InvalidOwner, an unusable named key; QuotaExceeded only if the source's version stays.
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


class Transact(Command[Transacted], frozen=True, tag="transact"):
    """Apply up to `OPERATIONS_MAX` operations in order. Each sees the effects of those before it.

    Each operation takes its own revisions, and all have one time. If one fails, none has an effect, and the result is
    its error with its number as the detail `operation`. An upload that is already completed gives NoSuchUpload.

    A PutObject may stand for a copy that stores its bytes again. `copies` then has a check of the copy's source, under
    the number of the operation, and feeds record a copy.

    `request` is a digest of what the client asked for. The result repeats it, and a refusal has it as the detail
    `request`. So the caller can tell that an idempotency key was first used for another request.

    A command without operations only asks for the result under its idempotency key. If there is none, it is unavailable
    (NotApplied). NotDurable is unavailable too. Refused: TransactionTooLarge.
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
