"""Commands for bucket replication, which set the rules and record the steward's progress. A link connects one bucket to
one replication target."""

from typing import ClassVar

import msgspec

from cluster.limits import KIB
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.replication import Delivery, Difference, ReplicationRuleSet, VerificationCursor

RULES_BYTES_MAX = 960 * KIB
"""The maximum size of a bucket's encoded replication rules. The rules must fit into one command."""

LINK_SCAN_ROWS_MAX = 250
"""The maximum number of object versions that one `AdvanceLink` command examines for replication, which bounds the time
to apply the command."""


class SetReplication(Command[Done], frozen=True, tag="set_replication"):
    """Replace the replication rules of a bucket, or remove them if `rules` is None. A target that the new rules still
    use keeps its backlog.

    If `replaces` is not None, it must equal the current `document`; an empty `replaces` means that there must be no
    rules. Refused: NoSuchBucket, NoSuchTarget, NoVersioning, InvalidRequest (too large, too many links), RulesChanged.
    """

    bucket: str
    rules: ReplicationRuleSet | None
    replaces: bytes | None = None

    level_min, heavy, grows = 3, True, False


class AdvanceLink(Command[Done], frozen=True, tag="advance_link"):
    """Run one batch of background work on a replication link: scan for existing versions to replicate, or delete the
    rows of a removed link. Refused: StaleSteward."""

    link: int
    epoch: int = 0

    level_min, heavy, grows = 3, True, True


class RecordDelivery(Command[Done], frozen=True, tag="note_delivery"):
    """Record the outcome of an attempt to replicate a version in the backlog. `turn` is the value that the backlog
    entry's field `turn` had when the attempt started; it changes when the version is queued again.

    The version leaves the backlog, unless it is still pending, there is an `error`, or the entry's `turn` has changed
    meanwhile. If `is_missing` reports that the target lacks the replica, the version is sent again. Refused:
    StaleSteward.
    """

    key: str
    revision: int
    turn: int
    delivery: Delivery
    error: str = ""
    epoch: int = 0
    is_missing: bool = False

    added: ClassVar = {"is_missing": 4}
    level_min, heavy, grows = 3, False, False

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


class RecordDeliveries(Command[Done], frozen=True, tag="note_deliveries"):
    """Apply a batch of a few dozen `RecordDelivery` commands in order. Only the epoch of the batch is checked. Refused:
    StaleSteward."""

    notes: tuple[RecordDelivery, ...]
    epoch: int = 0

    level_min, heavy, grows = 4, True, False

    @property
    def changed_keys(self) -> tuple[str, ...]:
        return tuple(one.key for one in self.notes)


class RecordLinkError(Command[Done], frozen=True, tag="note_link_error"):
    """Record why a steward cannot use the target of a replication link. An empty `error` clears the record. Refused:
    StaleSteward."""

    link: int
    error: str
    epoch: int = 0

    level_min, heavy, grows = 3, False, False
    changed_keys = ()


class RequeueKey(Command[Done], frozen=True, tag="recheck_key"):
    """Put the newest replicated version of a key back into the replication backlog. A steward that has been replaced
    sends this command if one of its requests may have reached the target late. The command therefore has no lease
    epoch, whose check would reject that steward."""

    link: int
    key: str

    level_min, heavy, grows = 3, True, False

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


class RequestLinkCheck(Command[Done], frozen=True, tag="ask_links"):
    """Request that the steward checks the replication targets of a bucket, and retries the failed versions immediately.
    The request is answered once every steward has checked. Refused: NoSuchBucket."""

    bucket: str

    level_min, heavy, grows = 4, False, False
    changed_keys = ()


class RecordLinkChecked(Command[Done], frozen=True, tag="note_link_checked"):
    """Record that a steward has checked a replication target, as requested by the `RequestLinkCheck` with the number
    `asked`.

    The record applies to the steward's own part of the keys (its slices), or to all keys if `still_fails` is set. If
    `has_lost` reports that the target has lost a replica, a verification starts. Refused: StaleSteward.
    """

    link: int
    asked: int = 0
    has_lost: bool = False
    epoch: int = 0
    still_fails: bool = False

    level_min, heavy, grows = 4, False, False
    changed_keys = ()


class VerifyLinks(Command[Done], frozen=True, tag="verify_links"):
    """Start verifying the replicas of a bucket at `target`, or at all of its targets if `target` is empty.

    A running verification with the same options continues. With `cancels`, stop the verification and delete its result
    instead. Refused: NoSuchBucket, NoSuchRule.
    """

    bucket: str
    target: str = ""
    reads: bool = False
    repairs: bool = False
    overwrites: bool = False
    cancels: bool = False

    level_min, heavy, grows = 4, False, False
    changed_keys = ()


class ReplicaRepair(msgspec.Struct, frozen=True, array_like=True):
    """An object version that must be replicated to the target bucket again. If `replica_id` is set, the target already
    has that copy, and only the version's tags and Object Lock settings must be sent."""

    key: str
    revision: int
    replica_id: str = ""


class RecordVerificationStep(Command[Done], frozen=True, tag="note_verified"):
    """Record one step of the verification of a replication link (a bucket and one of its targets). The step is ignored
    if the verification's `turn` has changed since the step began. `unsendable` is the value that the link's counter of
    that name had before the step. Refused: StaleSteward."""

    link: int
    turn: int
    position: VerificationCursor | None
    checked: int = 0
    checked_bytes: int = 0
    differences: tuple[Difference, ...] = ()
    repairs: tuple[ReplicaRepair, ...] = ()
    unsendable: int = 0
    epoch: int = 0

    level_min, heavy = 4, True

    @property
    def grows(self) -> bool:
        return bool(self.repairs)

    @property
    def changed_keys(self) -> tuple[str, ...]:
        return tuple(one.key for one in self.repairs)


type ReplicationCommand = (
    SetReplication
    | AdvanceLink
    | RecordDelivery
    | RecordDeliveries
    | RecordLinkError
    | RequeueKey
    | RequestLinkCheck
    | RecordLinkChecked
    | VerifyLinks
    | RecordVerificationStep
)
