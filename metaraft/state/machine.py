"""The state machine, which applies log entries to the metadata rows. It is deterministic and does no I/O.

The result depends only on the rows and the entry: the code uses no clock, random source or float. The only time is the
**state time**, a timestamp that each batch carries and that never decreases. An invalid command gets a `Failed` result,
which is equal on all members. An entry that is undecodable, or has an unknown version or feature level, raises
`UnknownMeaning`, and the member stops rather than diverge.

Members with different releases may run side by side, and results are stored in rows. So even the message of a refusal
may change only with a new feature level, like any other behaviour (`metaraft.protocol.levels`).

Commands are applied exactly once (Ongaro's dissertation, 6.3). A result is kept under its idempotency key until a
minute after the command's `not_after`; a command with a known key gets that result and has no second effect.
* `metaraft.rows.results` stores the results.
* Some results are not kept, because repeating the command is harmless. An `unavailable` command had no effect, and may
  succeed when it is repeated. A command with an invalid envelope (TooLate, UnknownLevel, BadCommand, NoSuchSpace) was
  not executed.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from cluster.errors import UNDECODABLE
from cluster.feature_level import LEVEL
from metaraft.protocol import commands
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.envelope import Batch, DecodedBatch, Envelope
from metaraft.protocol.iam import commands as access
from metaraft.protocol.levels import required_feature_level
from metaraft.protocol.model import DEFAULT_SPACE, Bucket
from metaraft.protocol.replication import LINK_VERIFICATION_LEVEL
from metaraft.protocol.results import Failed, GarbageMarked, ReferencesReleased, Result, refused
from metaraft.raft.log import BrokenInvariant
from metaraft.raft.membership import Membership, decode_membership_change
from metaraft.rows.encoding import encode_row
from metaraft.rows.pause import PAUSE_KEY, is_paused
from metaraft.rows.results import CommandResultStore
from metaraft.rows.schema import MEMBERSHIP_KEY, STATE_KEY, Reader, Rows, Space, State, space_key
from metaraft.state import (
    backups,
    buckets,
    chunks,
    conversion,
    disks,
    edges,
    inventory,
    lease,
    lifecycle,
    named_keys,
    objects,
    parts,
    quotas,
    rates,
    replication,
    replication_verification,
    rewrapping,
    rewrites,
    scans,
    sign_outs,
    standbys,
    targets,
    trash,
    uploads,
)
from metaraft.state.bucket_snapshots.history import set_history_period
from metaraft.state.bucket_snapshots.snapshots import add_snapshot, remove_snapshot, set_snapshot_schedules
from metaraft.state.bucket_snapshots.trimming import erase_key_from_snapshots, maintain_snapshots
from metaraft.state.classes import add_storage_class, remove_storage_class, set_storage_class_disks
from metaraft.state.clock import advance_clock, confirm_clock
from metaraft.state.counters import Counters, no_such_bucket
from metaraft.state.feed import subscriptions, trimming
from metaraft.state.iam import access_keys, entities, policies, users
from metaraft.state.iam.changes import subjects_with_changed_access
from metaraft.state.jobs import advance_job, rename_prefix, set_job_state, start_job
from metaraft.state.lease import fenced_by_lease
from metaraft.state.node_keys import record_applied_shared_files, set_key_registry, set_shared_files
from metaraft.state.slices import (
    fenced_by_lease_or_share,
    fenced_by_work_share,
    renew_lease_and_work_share,
    reserve_rate_limit_time,
)
from metaraft.state.transactions import apply_transaction, check_object_condition, rename_object

RESULT_KEPT_MS = 60_000
"""How long the result of a command is kept for retries after the command's deadline, `not_after`."""

RESULT_KEPT_MS_MAX = 86_400_000
"""The longest time for which the result of a command is kept: one day. This is a backstop, because leaders enforce the
much lower `NOT_AFTER_AHEAD_MS_MAX`."""

IDEMPOTENCY_KEY_BYTES = 16

_decode_batch = msgspec.msgpack.Decoder(Batch).decode
_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode
_decode_membership = msgspec.msgpack.Decoder(Membership).decode


class UnknownMeaning(Exception):
    """A log entry cannot be applied, because a newer release wrote it or because it is corrupt. The member must
    stop."""


def decode_batch(entry: bytes) -> DecodedBatch:
    """Decode a log entry into a batch of commands.

    Raises UnknownMeaning if the entry is not a batch, or contains a command that this release does not know.
    """
    try:
        batch = _decode_batch(entry)
    except UNDECODABLE as error:
        raise UnknownMeaning(f"the log has an entry that is not a batch: {error}") from error
    try:
        return DecodedBatch(batch.state_time_ms, [*map(_decode_envelope, batch.envelopes)], batch.reading)
    except UNDECODABLE as error:
        raise UnknownMeaning(f"the log has an unknown command: {error}") from error


def _apply_no_op(counters: Counters, space: int, _command: commands.steward.Touch) -> Result:
    return Done(counters.revision(space))


def _apply_fenced_lifecycle_actions(
    counters: Counters, space: int, command: commands.lifecycle.ApplyExpiries
) -> Result:
    fence = fenced_by_lease if command.range_number is None else fenced_by_work_share
    return fence(_with_bucket_lookup(lifecycle.apply_lifecycle_actions))(counters, space, command)


def _raise_feature_level(counters: Counters, space: int, command: commands.steward.RaiseLevel) -> Result:
    level = counters.state.level
    if not 0 < command.level <= level + 1:
        return refused(
            "UnknownLevel", f"level {command.level} was asked for; the cluster is at {level}, the next is +1"
        )
    if outdated := standbys.outdated_standby_error(counters, command.level):
        return outdated
    if command.level > LEVEL:
        raise UnknownMeaning(f"the cluster was raised to level {command.level}; this program knows up to {LEVEL}")
    if command.level > level:
        counters.state.level = command.level
        counters.bump_access_revision()
        if command.level == LINK_VERIFICATION_LEVEL:
            replication_verification.verify_replicas_after_upgrade(counters, space)
    return Done(counters.revision(space))


def _resume_paused_cluster(counters: Counters, space: int, _command: commands.steward.ResumeCluster) -> Result:
    if is_paused(counters.rows):
        counters.rows.delete(PAUSE_KEY)
    return Done(counters.revision(space))


def _with_bucket_lookup(apply: Callable[[Counters, Bucket, Any], Result]) -> Callable[[Counters, int, Any], Result]:
    """Wrap a command handler so that it receives the bucket that the command specifies.

    If that bucket does not exist, the command fails with NoSuchBucket.
    """

    def apply_in_bucket(counters: Counters, space: int, command: Any) -> Result:
        bucket = counters.bucket_in_space(space, command.bucket)
        return bucket if type(bucket) is Failed else apply(counters, bucket, command)

    return apply_in_bucket


def _dispatch_command(counters: Counters, space: int, command: commands.AnyCommand) -> Result:
    return _COMMAND_HANDLERS[type(command)](counters, space, command)


_COMMAND_HANDLERS: dict[type[Any], Callable[[Counters, int, Any], Result]] = {
    commands.buckets.CreateBucket: buckets.create_bucket,
    commands.buckets.DeleteBucket: buckets.delete_bucket,
    commands.buckets.SetVersioning: _with_bucket_lookup(buckets.set_versioning),
    commands.buckets.SetCompression: _with_bucket_lookup(buckets.set_compression),
    commands.buckets.SetScheme: _with_bucket_lookup(buckets.set_redundancy_scheme),
    commands.buckets.SetBucketEncryption: _with_bucket_lookup(buckets.set_bucket_encryption),
    commands.buckets.SetBucketSetting: _with_bucket_lookup(buckets.set_bucket_setting),
    commands.quotas.SetQuota: quotas.set_quota,
    commands.quotas.SetRateLimits: rates.set_rate_limits,
    commands.sign_outs.SignOut: sign_outs.sign_out,
    commands.classes.AddClass: add_storage_class,
    commands.classes.SetClassDisks: set_storage_class_disks,
    commands.classes.RemoveClass: remove_storage_class,
    commands.targets.SetTarget: targets.set_target,
    commands.targets.RemoveTarget: targets.remove_target,
    commands.node_keys.SetRegistry: set_key_registry,
    commands.node_keys.SetSharedFiles: set_shared_files,
    commands.node_keys.SetHostState: record_applied_shared_files,
    commands.objects.PutObject: objects.put_object,
    commands.objects.CopyObject: objects.copy_object,
    commands.objects.DeleteObject: _with_bucket_lookup(objects.delete_object),
    commands.objects.DeleteObjects: _with_bucket_lookup(objects.delete_objects),
    commands.objects.SetTags: _with_bucket_lookup(objects.set_tags),
    commands.objects.SetAcl: _with_bucket_lookup(objects.set_acl),
    commands.transactions.Transact: partial(apply_transaction, _dispatch_command),
    commands.transactions.CheckObject: check_object_condition,
    commands.transactions.RenameObject: _with_bucket_lookup(rename_object),
    commands.locks.SetBucketLock: _with_bucket_lookup(buckets.set_bucket_object_lock),
    commands.locks.SetRetention: _with_bucket_lookup(objects.set_retention),
    commands.locks.SetLegalHold: _with_bucket_lookup(objects.set_legal_hold),
    commands.uploads.CreateUpload: uploads.create_upload,
    commands.uploads.PutPart: _with_bucket_lookup(parts.put_part),
    commands.uploads.CopyPart: _with_bucket_lookup(parts.copy_part),
    commands.uploads.CompleteUpload: _with_bucket_lookup(uploads.complete_upload),
    commands.uploads.AbortUpload: fenced_by_lease(_with_bucket_lookup(uploads.abort_upload)),
    commands.lifecycle.RestoreObject: _with_bucket_lookup(lifecycle.restore_object),
    commands.lifecycle.SetLifecycle: _with_bucket_lookup(lifecycle.set_lifecycle),
    commands.lifecycle.ApplyExpiries: _apply_fenced_lifecycle_actions,
    commands.inventory.SetInventory: _with_bucket_lookup(inventory.set_inventory),
    commands.inventory.StartInventoryReport: fenced_by_lease(_with_bucket_lookup(inventory.start_inventory_report)),
    commands.inventory.AdvanceInventoryReport: fenced_by_lease(_with_bucket_lookup(inventory.advance_inventory_report)),
    commands.inventory.FinishInventoryReport: fenced_by_lease(_with_bucket_lookup(inventory.finish_inventory_report)),
    commands.inventory.FailInventoryReport: fenced_by_lease(_with_bucket_lookup(inventory.record_report_failure)),
    commands.jobs.StartJob: start_job,
    commands.jobs.AdvanceJob: fenced_by_lease(advance_job),
    commands.jobs.SetJobState: fenced_by_lease(set_job_state),
    commands.jobs.RenamePrefix: rename_prefix,
    commands.bucket_snapshots.AddSnapshot: _with_bucket_lookup(add_snapshot),
    commands.bucket_snapshots.RemoveSnapshot: _with_bucket_lookup(remove_snapshot),
    commands.bucket_snapshots.SetHistory: _with_bucket_lookup(set_history_period),
    commands.bucket_snapshots.SetSchedules: _with_bucket_lookup(set_snapshot_schedules),
    commands.bucket_snapshots.EraseKey: _with_bucket_lookup(erase_key_from_snapshots),
    commands.bucket_snapshots.MaintainSnapshots: fenced_by_lease(_with_bucket_lookup(maintain_snapshots)),
    commands.replication.SetReplication: _with_bucket_lookup(replication.set_replication),
    commands.replication.AdvanceLink: fenced_by_work_share(replication.run_link_background_batch),
    commands.replication.RecordDelivery: fenced_by_work_share(replication.record_replication_attempt),
    commands.replication.RecordDeliveries: fenced_by_work_share(replication.record_replication_attempts),
    commands.replication.RecordLinkError: fenced_by_work_share(replication.record_link_error),
    commands.replication.RequestLinkCheck: _with_bucket_lookup(replication.request_replication_target_checks),
    commands.replication.RecordLinkChecked: fenced_by_work_share(replication_verification.record_link_checked),
    commands.replication.VerifyLinks: _with_bucket_lookup(replication_verification.start_or_cancel_link_verification),
    commands.replication.RecordVerificationStep: fenced_by_work_share(
        replication_verification.record_verification_step
    ),
    commands.replication.RequeueKey: replication.requeue_newest_version,
    commands.named_keys.AddNamedKey: named_keys.add_named_key,
    commands.named_keys.ChangeNamedKey: named_keys.change_named_key,
    commands.named_keys.RotateNamedKey: named_keys.rotate_named_key,
    commands.named_keys.ResealNamedKey: named_keys.reseal_named_key,
    commands.named_keys.RemoveNamedKey: named_keys.remove_named_key,
    commands.backups.StartBackup: backups.start_backup,
    commands.backups.ReportBackup: backups.record_backup_progress,
    commands.backups.SetBackupSchedule: backups.set_backup_schedule,
    commands.backups.RecordBackupCleanupError: backups.record_backup_cleanup_error,
    commands.backups.ForgetBackup: backups.forget_last_good_backup,
    commands.standbys.AddStandby: standbys.add_standby,
    commands.standbys.EnrollStandby: standbys.enroll_standby,
    commands.standbys.LimitStandby: standbys.limit_standby,
    commands.standbys.RemoveStandby: standbys.remove_standby,
    commands.standbys.ReportStandby: standbys.record_standby_report,
    commands.standbys.FenceCluster: standbys.fence_cluster,
    commands.standbys.LiftFence: standbys.lift_fence,
    commands.edges.AddEdge: edges.add_edge,
    commands.edges.RemoveEdge: edges.remove_edge,
    commands.edges.ReportEdge: edges.record_edge_report,
    commands.edges.SetCaching: _with_bucket_lookup(edges.set_bucket_caching),
    commands.feeds.SwitchFeed: _with_bucket_lookup(subscriptions.enable_or_disable_feed),
    commands.feeds.SetSubscriptions: _with_bucket_lookup(subscriptions.set_subscriptions),
    commands.feeds.RemoveSubscription: subscriptions.remove_subscription,
    commands.feeds.ReplayChanges: subscriptions.replay_feed_changes,
    commands.feeds.SkipChanges: subscriptions.skip_feed_changes,
    commands.feeds.ReportProgress: fenced_by_lease(subscriptions.record_subscription_progress),
    commands.feeds.TrimFeed: fenced_by_lease(trimming.trim_feed),
    commands.named_keys.RewrapKeys: fenced_by_lease(rewrapping.rewrap_data_keys),
    commands.named_keys.SetObjectKey: _with_bucket_lookup(rewrapping.change_object_named_key),
    access.AddUser: users.add_user,
    access.RemoveUser: users.remove_user,
    access.JoinAccount: users.move_root_user_into_account,
    access.CreateUser: users.create_user,
    access.AddAccessKey: access_keys.add_access_key,
    access.RemoveAccessKey: access_keys.remove_access_key,
    access.ChangeAccessKey: access_keys.change_access_key,
    access.ReportKeyUse: access_keys.record_access_key_last_use,
    access.ReplaceSealedSecrets: access_keys.replace_sealed_secrets,
    access.CreateGroup: entities.create_group,
    access.CreateRole: entities.create_role,
    access.CreatePolicy: entities.create_policy,
    access.CreateProfile: entities.create_instance_profile,
    access.SetProfileRole: entities.set_instance_profile_role,
    access.DeleteEntity: entities.delete_entity,
    access.RenameEntity: entities.rename_entity,
    access.ChangeRole: entities.change_role,
    access.TagEntity: entities.tag_entity,
    access.SetMembership: entities.set_group_membership,
    access.SetInlinePolicy: policies.set_inline_policy,
    access.AttachPolicy: policies.attach_policy,
    access.SetBoundary: policies.set_permissions_boundary,
    access.CreatePolicyVersion: policies.create_policy_version,
    access.ChangePolicyVersion: policies.change_policy_version,
    commands.disks.RegisterDisk: disks.register_disk,
    commands.disks.ReplaceDisk: disks.replace_disk,
    commands.disks.ChangeDisk: disks.change_disk,
    commands.disks.RenameZone: disks.rename_zone,
    commands.disks.RemoveDisk: disks.remove_disk,
    commands.disks.RecordDiskDown: fenced_by_lease(disks.record_disk_down),
    commands.steward.ReportRepair: fenced_by_lease(disks.record_repair_progress),
    commands.steward.ReportSlices: fenced_by_work_share(scans.record_slice_scans),
    commands.steward.RecordUnderReplicated: fenced_by_lease(disks.record_replica_scan_result),
    commands.chunks.AddHolders: chunks.add_chunk_holders,
    commands.chunks.DropSurplusReplicas: fenced_by_lease_or_share(chunks.drop_surplus_replicas),
    commands.chunks.DropGarbage: fenced_by_lease(chunks.drop_garbage_holders),
    commands.chunks.DropHolder: fenced_by_lease(chunks.drop_chunk_holder),
    commands.chunks.ReleaseChunkReferences: fenced_by_lease(trash.process_trash),
    commands.chunks.ConvertChunks: fenced_by_lease(conversion.convert_batch_to_bucket_scheme),
    commands.rewrites.EncryptExisting: _with_bucket_lookup(buckets.start_encrypting_existing_versions),
    commands.rewrites.StagePart: fenced_by_work_share(_with_bucket_lookup(rewrites.stage_rewritten_part)),
    commands.rewrites.Rewrite: fenced_by_work_share(_with_bucket_lookup(rewrites.commit_rewrite)),
    commands.rewrites.RecordRewriteError: fenced_by_work_share(_with_bucket_lookup(rewrites.record_rewrite_error)),
    commands.chunks.MarkGarbage: fenced_by_lease(chunks.mark_garbage),
    commands.steward.AcquireLease: lease.acquire_lease,
    commands.steward.RenewShare: renew_lease_and_work_share,
    commands.steward.ReserveRateLimitTime: fenced_by_work_share(reserve_rate_limit_time),
    commands.steward.RaiseLevel: _raise_feature_level,
    commands.steward.ConfirmClock: confirm_clock,
    commands.steward.ResumeCluster: _resume_paused_cluster,
    commands.steward.Touch: _apply_no_op,
}


def initialize_state_rows(rows: Rows, level: int) -> None:
    """Write the first rows of a new cluster with this feature level."""
    rows.insert(STATE_KEY, encode_row(State(level=level, access_revision=int(level >= 2))))
    rows.insert(space_key(DEFAULT_SPACE), encode_row(Space()))


def read_membership(rows: Reader) -> Membership | None:
    """Return the Raft membership as of the last applied entry, or None in an old database that has no MEMBERSHIP row
    yet."""
    row = rows.get(MEMBERSHIP_KEY)
    return None if row is None else _decode_membership(row)


def apply_as_dry_run(rows: Rows, space: int, command: commands.AnyCommand) -> Result:
    """Apply one command as a dry run, without the Raft log. `rows` must be an overlay whose changes are never
    stored."""
    counters = Counters(rows)
    counters.envelope = Envelope(counters.state.level, space, b"", 0, command)
    result = _dispatch_command(counters, space, command)
    counters.flush()
    return result


_PERIODIC_COMMANDS = frozenset(
    {
        commands.steward.RenewShare,
        commands.chunks.ReleaseChunkReferences,
        commands.chunks.MarkGarbage,
        commands.standbys.ReportStandby,
    }
)


def _counts_as_cluster_activity(counters: Counters, command: object, result: Result) -> bool:
    """Return whether one of the steward's periodic commands counts as cluster activity, so that the cluster is not
    idle.

    It counts if it has found work, comes from a new steward, or must wake the other stewards from being idle.
    """
    match result:
        case ReferencesReleased():
            return result.references > 0
        case GarbageMarked():
            return bool(result.chunks)
    if isinstance(command, commands.standbys.ReportStandby):
        return False
    return not (isinstance(command, commands.steward.RenewShare) and command.is_working) or counters.has_woken_stewards


def _invalid_envelope_error(state: State, envelope: Envelope) -> Failed:
    """Return the error that describes why a command's envelope is invalid.

    Raises UnknownMeaning if the command's version is above the highest feature level that this release supports.
    """
    if envelope.version > LEVEL:
        raise UnknownMeaning(f"a command has version {envelope.version}; this program knows up to {LEVEL}")
    if not 0 < envelope.version <= state.level:
        return refused("UnknownLevel", f"command version is {envelope.version}; the cluster is at level {state.level}")
    if len(envelope.key) != IDEMPOTENCY_KEY_BYTES:
        return refused("BadCommand", f"an idempotency key has {IDEMPOTENCY_KEY_BYTES} bytes, not {len(envelope.key)}")
    if envelope.not_after_ms > state.state_time_ms + RESULT_KEPT_MS_MAX:
        return refused("BadCommand", f"not_after is more than {RESULT_KEPT_MS_MAX} ms ahead of state time")
    if state.state_time_ms > envelope.not_after_ms:
        return refused("TooLate", f"not_after was {envelope.not_after_ms}; state time is {state.state_time_ms}")
    return refused("NoSuchSpace", f"there is no space {envelope.space}")


class Machine:
    """The state machine, which applies log entries to `rows`. After an exception, abort the transaction and discard the
    machine."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self._counters = Counters(rows)
        if self._counters.state.level > LEVEL:
            raise UnknownMeaning(
                f"the rows are at level {self._counters.state.level}; this program knows up to {LEVEL}"
            )
        self.results = CommandResultStore(rows, self._counters.state.turn)
        # Whether the feature levels of the commands in the current batch are already validated.
        self._has_checked_versions = False
        self.changes = 0
        """The number of executed commands, excluding the periodic commands of an idle steward. It is not stored in any
        row."""

    @property
    def state_time_ms(self) -> int:
        """The timestamp of the last applied log entry (the state time)."""
        return self._counters.state.state_time_ms

    @property
    def level(self) -> int:
        """The feature level of the cluster, as stored in the replicated state."""
        return self._counters.state.level

    def revision(self, space: int = DEFAULT_SPACE) -> int:
        """Return the newest metadata revision of a space (a partition of the metadata)."""
        return self._counters.revision(space)

    def apply(self, entry: bytes | DecodedBatch) -> list[bytes]:
        """Apply a batch of commands, and return the encoded result of each command.

        The rows are consistent only after `flush`. Raises UnknownMeaning if this release cannot interpret the entry,
        and Corrupt (RowRot) if a row is corrupt.
        """
        batch = entry if isinstance(entry, DecodedBatch) else decode_batch(entry)
        self._has_checked_versions = batch.has_checked_versions
        state = self._counters.state
        if batch.reading is not None and state.clock is not None and state.level >= 5:
            state.gained_ms += max(0, batch.state_time_ms - state.state_time_ms - batch.reading.elapsed_ms)
        state.state_time_ms = max(state.state_time_ms, batch.state_time_ms)
        if batch.reading is not None and state.level >= 3:
            advance_clock(state, batch.reading)
        self.results.delete_expired_results(state)
        kept: dict[bytes, bytes] = {}  # new command results, keyed by idempotency key
        expiry_ms = 0
        results = []
        for envelope in batch.envelopes:
            encoded = kept.get(envelope.key) or self.results.find_result(envelope.key, self._counters.state)
            if encoded is None:
                result, keep = self._execute_command(envelope)
                encoded = encode_row(result)
                if keep:
                    kept[envelope.key] = encoded
                    expiry_ms = max(expiry_ms, envelope.not_after_ms)
            results.append(encoded)
        if kept:
            self.results.store_results(kept, expiry_ms + RESULT_KEPT_MS, self._counters.state)
        return results

    def apply_membership_change(self, index: int, entry: bytes, initial: Membership) -> None:
        """Apply the membership change in the log entry `index`. Without a MEMBERSHIP row, the change applies to
        `initial`.

        Raises UnknownMeaning if the entry cannot be decoded.
        """
        try:
            change = decode_membership_change(entry)
        except BrokenInvariant as error:
            raise UnknownMeaning(str(error)) from error
        members = read_membership(self._rows) or initial
        self._rows.put(MEMBERSHIP_KEY, encode_row(members.with_change(change, index)))

    def flush(self) -> None:
        """Write the cached counters and command results to the rows. Must be the last step of a transaction."""
        self.results.flush()
        self._counters.flush()

    def _execute_command(self, envelope: Envelope) -> tuple[Result, bool]:
        """Execute a command. Returns its result, and whether the result must be stored for retries."""
        counters = self._counters
        state = counters.state
        if not (
            0 < envelope.version <= state.level
            and len(envelope.key) == IDEMPOTENCY_KEY_BYTES
            and 0 <= envelope.not_after_ms - state.state_time_ms <= RESULT_KEPT_MS_MAX
            and envelope.space in counters.spaces
        ):
            return _invalid_envelope_error(state, envelope), False
        since, changes = envelope.access_revision, counters.access_changes
        same_rules = (
            not since
            or since == changes.revision
            or changes.are_rules_unchanged_since_revision(envelope.access_subjects, since)
        )
        for name, bucket_id in envelope.buckets if same_rules or state.level < 3 else ():
            bucket = counters.bucket(name)
            if bucket is None or bucket.bucket_id != bucket_id:
                return no_such_bucket(name), True
        for version, allowed in envelope.objects:
            same_rules = same_rules and objects.read_object_access(counters, version) == allowed
        if not same_rules:
            message = "who may do what has changed since the command was authorized"
            return Failed("unavailable", "AccessChanged", message), False
        command = envelope.command
        if state.fenced_by and not standbys.is_allowed_while_fenced(command):
            return Failed("unavailable", "NotPrimary", "this site is not the primary, so it accepts no changes"), False
        # Only a safeguard: a leader that knows which feature level the command needs refuses such a command before it
        # enters the log.
        if not self._has_checked_versions and (needed := required_feature_level(command)) > envelope.version:
            raise UnknownMeaning(f"a command claims version {envelope.version} but needs version {needed}")
        counters.envelope = envelope
        result = _COMMAND_HANDLERS[type(command)](counters, envelope.space, command)
        self.changes += type(command) not in _PERIODIC_COMMANDS or _counts_as_cluster_activity(
            counters, command, result
        )
        if counters.state.access_revision != counters.access_changes.revision:
            counters.record_access_changes(subjects_with_changed_access(command))
        return result, type(result) is not Failed or result.kind != "unavailable"
