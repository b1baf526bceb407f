"""The closed set of commands, which change the metadata through the log: tagged msgspec unions. Nothing else is
decoded, and nothing is unpickled.

Results are in `metaraft.protocol.results`, queries in `metaraft.protocol.queries`. Fields that are added later must be
listed in `metaraft.protocol.levels`, too.

A command is proposed in an `Envelope`, which makes it exactly-once: `key` is its idempotency key. The state machine
refuses the command after `not_after_ms` of state time, and keeps its result for another minute. `version` of the
envelope is the feature level that the command needs.
"""

from metaraft.protocol.commands.buckets import BucketCommand, DeleteBucket
from metaraft.protocol.commands.chunks import ChunkCommand, Convert, Dereference, MarkGarbage
from metaraft.protocol.commands.disks import DiskCommand
from metaraft.protocol.commands.objects import CopyObject, ObjectCommand
from metaraft.protocol.commands.steward import StewardCommand
from metaraft.protocol.commands.uploads import CompleteUpload, CopyPart, UploadCommand
from metaraft.protocol.iam.commands import AccessCommand, ReplaceSealedSecrets, ReportKeyUse

type AnyCommand = (
    BucketCommand | ObjectCommand | UploadCommand | DiskCommand | ChunkCommand | StewardCommand | AccessCommand
)

HEAVY = (
    DeleteBucket,
    CopyObject,
    CopyPart,
    CompleteUpload,
    Dereference,
    Convert,
    MarkGarbage,
    ReportKeyUse,
    ReplaceSealedSecrets,
)
"""Commands that may read or change thousands of rows, however small they are."""
