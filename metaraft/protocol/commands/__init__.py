"""All commands, which change the metadata through the Raft log. They form tagged msgspec unions. No other type is
decoded, and nothing is unpickled.

Results are in `metaraft.protocol.results`, queries in `metaraft.protocol.queries`. The class `Command` lists what each
command declares, and `metaraft.protocol.levels` explains how to add a field.

A command is proposed in an `Envelope`, whose idempotency `key` ensures that it is applied exactly once. The state
machine refuses the command after `not_after_ms` of state time, and keeps its result for another minute. The envelope's
`version` is the feature level that the command needs.

The field `epoch` of a command is the epoch of the steward's lease. The command is refused (StaleSteward) if another
steward has acquired the lease since. The epoch 0 marks a command that does not come from a steward. Work on slices
carries the epoch of the steward's share instead (`metaraft.state.slices`).

In the docstrings of commands, "Refused:" lists the error codes that are final, and "Unavailable:" lists the error codes
after which the caller may retry.
"""

from metaraft.protocol.commands.backups import BackupCommand
from metaraft.protocol.commands.bucket_snapshots import SnapshotCommand
from metaraft.protocol.commands.buckets import BucketCommand
from metaraft.protocol.commands.chunks import ChunkCommand
from metaraft.protocol.commands.classes import ClassCommand
from metaraft.protocol.commands.disks import DiskCommand
from metaraft.protocol.commands.edges import EdgeCommand
from metaraft.protocol.commands.feeds import FeedCommand
from metaraft.protocol.commands.inventory import InventoryCommand
from metaraft.protocol.commands.jobs import JobCommand
from metaraft.protocol.commands.lifecycle import LifecycleCommand
from metaraft.protocol.commands.locks import LockCommand
from metaraft.protocol.commands.named_keys import NamedKeyCommand
from metaraft.protocol.commands.node_keys import NodeKeyCommand
from metaraft.protocol.commands.objects import ObjectCommand
from metaraft.protocol.commands.quotas import SetQuota, SetRateLimits
from metaraft.protocol.commands.replication import ReplicationCommand
from metaraft.protocol.commands.rewrites import RewriteCommand
from metaraft.protocol.commands.sign_outs import SignOut
from metaraft.protocol.commands.standbys import StandbyCommand
from metaraft.protocol.commands.steward import StewardCommand
from metaraft.protocol.commands.targets import TargetCommand
from metaraft.protocol.commands.transactions import TransactionCommand
from metaraft.protocol.commands.uploads import UploadCommand
from metaraft.protocol.iam.commands import AccessCommand

type AnyCommand = (
    BucketCommand
    | ObjectCommand
    | UploadCommand
    | TransactionCommand
    | DiskCommand
    | ChunkCommand
    | ClassCommand
    | StewardCommand
    | AccessCommand
    | EdgeCommand
    | StandbyCommand
    | BackupCommand
    | FeedCommand
    | LifecycleCommand
    | LockCommand
    | SnapshotCommand
    | JobCommand
    | InventoryCommand
    | ReplicationCommand
    | NamedKeyCommand
    | RewriteCommand
    | SetQuota
    | SetRateLimits
    | SignOut
    | TargetCommand
    | NodeKeyCommand
)
