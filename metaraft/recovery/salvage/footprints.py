"""Determines which rows a command may have changed, for commands that cannot be replayed exactly. Only reads rows."""

from collections.abc import Iterable, Iterator
from typing import Any

from metaraft.protocol.commands import (
    backups,
    bucket_snapshots,
    buckets,
    edges,
    feeds,
    inventory,
    jobs,
    lifecycle,
    named_keys,
    quotas,
    replication,
    sign_outs,
    targets,
    transactions,
    uploads,
)
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.iam import commands as iam
from metaraft.recovery.salvage.draft import SalvageDatabase
from metaraft.recovery.salvage.gaps import KeyRange, prefix_range, single_key_range
from metaraft.rows.jobs import find_job
from metaraft.rows.lookups import decode_bucket, decode_name
from metaraft.rows.named_keys import named_key_row_key
from metaraft.rows.schema import Kind, access_key_row_key, bucket_key, bucket_name_key, kind_prefix, space_key, user_key

_ADDITIVE_IAM_COMMANDS = (
    iam.AddUser,
    iam.CreateUser,
    iam.AddAccessKey,
    iam.CreateGroup,
    iam.CreateRole,
    iam.CreateProfile,
)

_COMMANDS_AFFECTING_ENTIRE_KIND: dict[type, Kind] = {
    backups.SetBackupSchedule: Kind.BACKUP,
    backups.ForgetBackup: Kind.BACKUP,
    edges.RemoveEdge: Kind.EDGE,
    feeds.RemoveSubscription: Kind.SUBSCRIPTION,
    iam.CreatePolicyVersion: Kind.POLICY_DOCUMENT,
    iam.ChangePolicyVersion: Kind.POLICY_DOCUMENT,
    quotas.SetQuota: Kind.QUOTA,
    replication.SetReplication: Kind.REPLICATION,
    sign_outs.SignOut: Kind.SIGN_OUT,
    targets.SetTarget: Kind.TARGET,
    targets.RemoveTarget: Kind.TARGET,
}
_COMMANDS_AFFECTING_KIND_IN_BUCKET: dict[type, Kind] = {
    bucket_snapshots.AddSnapshot: Kind.SNAPSHOT,
    bucket_snapshots.RemoveSnapshot: Kind.SNAPSHOT,
    bucket_snapshots.SetSchedules: Kind.TIMELINE,
    feeds.SetSubscriptions: Kind.SUBSCRIPTION,
    inventory.SetInventory: Kind.INVENTORY,
    lifecycle.SetLifecycle: Kind.LIFECYCLE_RULES,
}


def is_background_work(command: object) -> bool:
    """Return whether a command is background work that can be lost safely: clients see the same objects and permissions
    without it, or the steward will redo it."""
    is_stewards = bool(getattr(command, "epoch", 0)) and not isinstance(command, jobs.AdvanceJob)
    return is_stewards or isinstance(command, iam.ReportKeyUse)


class CommandAffectedRanges:
    """Computes the key ranges of the rows that the command in an envelope may have changed."""

    def __init__(self, rows: SalvageDatabase, envelope: Envelope) -> None:
        self._rows, self._envelope = rows, envelope

    def affected_ranges(self, command: Any) -> Iterator[KeyRange]:
        if type(command) in _COMMANDS_AFFECTING_ENTIRE_KIND:
            yield prefix_range(kind_prefix(_COMMANDS_AFFECTING_ENTIRE_KIND[type(command)]))
        elif type(command) in _COMMANDS_AFFECTING_KIND_IN_BUCKET:
            yield from self._ranges_in_bucket(command.bucket, _COMMANDS_AFFECTING_KIND_IN_BUCKET[type(command)])
        elif hasattr(command, "bucket"):
            yield from self._ranges_of_bucket_command(command)
        else:
            yield from self._ranges_of_other_command(command)

    def _ranges_of_bucket_command(self, command: Any) -> Iterator[KeyRange]:
        match command:
            case buckets.SetBucketSetting():
                yield from self._ranges_in_bucket(command.bucket, Kind.SETTING, command.name.encode())
            case uploads.CreateUpload() | uploads.AbortUpload() | uploads.PutPart() | uploads.CopyPart():
                yield from self._ranges_in_bucket(command.bucket, Kind.UPLOAD, command.key.encode() + b"\0")
            case transactions.RenameObject():
                yield from self._ranges_of_objects(command.bucket, (command.source_key, command.key))
            case transactions.CheckObject():
                pass
            case _ if (keys := (command.key,) if hasattr(command, "key") else command.changed_keys) is not None:
                yield from self._ranges_of_objects(command.bucket, keys)
            case _:
                yield from self._ranges_in_bucket(command.bucket, Kind.BUCKET)

    def _ranges_of_other_command(self, command: object) -> Iterator[KeyRange]:
        match command:
            case transactions.Transact():
                yield from (keys for one in command.operations for keys in self.affected_ranges(one))
            case jobs.AdvanceJob() | jobs.RenamePrefix():
                yield from self._ranges_of_job_steps(command)
            case buckets.CreateBucket() | buckets.DeleteBucket():
                yield from self._ranges_in_bucket(command.name, Kind.BUCKET)
                yield single_key_range(bucket_name_key(command.name))
            case named_keys.ChangeNamedKey() | named_keys.RemoveNamedKey() | named_keys.RotateNamedKey():
                yield single_key_range(named_key_row_key(command.name))
            case iam.RemoveAccessKey() | iam.ChangeAccessKey():
                yield single_key_range(access_key_row_key(command.access_key))
            case iam.RemoveUser() | iam.JoinAccount():
                yield single_key_range(user_key(command.name))
            case _ if type(command).__module__ == iam.__name__ and not isinstance(command, _ADDITIVE_IAM_COMMANDS):
                # Marking all inline policies as possibly lost makes the salvage deny access to all users, groups and
                # roles.
                yield prefix_range(kind_prefix(Kind.INLINE_POLICY))

    def _ranges_of_job_steps(self, command: jobs.AdvanceJob | jobs.RenamePrefix) -> Iterator[KeyRange]:
        space, keys = self._envelope.space, [step.key for step in command.steps]
        job = command if isinstance(command, jobs.RenamePrefix) else find_job(self._rows, space, command.job_id)
        if job is None:
            yield prefix_range(space_key(space, Kind.VERSION))
        else:
            yield from self._ranges_of_objects(job.scope.to_bucket, map(job.scope.target_key, keys))
            yield from self._ranges_of_objects(job.scope.bucket, keys if job.scope.kind == "rename" else ())

    def _ranges_of_objects(self, bucket: str, keys: Iterable[str]) -> Iterator[KeyRange]:
        for key in keys:
            for kind in (Kind.VERSION, Kind.PAST):
                yield from self._ranges_in_bucket(bucket, kind, key.encode() + b"\0")

    def _ranges_in_bucket(self, name: str, kind: Kind, rest: bytes = b"") -> Iterator[KeyRange]:
        return (
            prefix_range(bucket_key(self._envelope.space, one, kind) + rest) for one in self._possible_bucket_ids(name)
        )

    def _possible_bucket_ids(self, name: str) -> Iterable[int]:
        """Return the ids that the bucket with this name may have. There may be several if its name row is lost."""
        rows = self._rows
        if (known := dict(self._envelope.buckets).get(name)) is not None:
            return [known]
        if bucket_name_key(name) not in rows.gaps:
            return [decode_name(row).bucket_id] if (row := rows.get(bucket_name_key(name))) else []
        names = {key: decode_bucket(row).name for key, row in rows.scan_prefixes(Kind.BUCKET) if key not in rows.gaps}
        return [one for one in rows.bucket_ids() if names.get(bucket_key(self._envelope.space, one), name) == name]
