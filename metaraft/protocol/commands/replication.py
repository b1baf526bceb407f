"""Commands of bucket replication: set the rules, and record what the steward has done about them."""

from typing import ClassVar

import msgspec

from cluster.limits import KIB
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.replication import Delivery, Difference, Position, Rules

RULES_BYTES_MAX = 960 * KIB
"""The encoded rules of a bucket. They fit into one command."""

ROWS_MAX = 250
"""Versions that one `AdvanceLink` examines, which bounds the time to apply it."""


class SetReplication(Command[Done], frozen=True, tag="set_replication"):
    """Replace the replication rules of a bucket, or remove them (None). A target that stays keeps its backlog.

    Unless `replaces` is None, it must equal the present `document`; empty means that there are no rules. Refused:
    NoSuchBucket, NoSuchTarget, NoVersioning, InvalidRequest (too large, too many links), RulesChanged.
    """

    bucket: str
    rules: Rules | None
    replaces: bytes | None = None

    level_min, heavy = 3, True

    @property
    def grows(self) -> bool:
        return self.rules is not None


class AdvanceLink(Command[Done], frozen=True, tag="advance_link"):
    """Take one step of the search for existing versions, or of deleting a removed link. Refused: StaleSteward."""

    link: int
    epoch: int = 0

    level_min, heavy, grows = 3, True, True


class NoteDelivery(Command[Done], frozen=True, tag="note_delivery"):
    """Record an attempt to send a version of the backlog, which had the `turn` then. A version leaves the backlog
    unless it is still pending, there is an `error`, or it has another turn by now. If its replica `is_missing`, it
    is sent again. Refused: StaleSteward."""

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


class NoteDeliveries(Command[Done], frozen=True, tag="note_deliveries"):
    """Apply some dozen `notes` in their order. Only this command's epoch counts. Refused: StaleSteward."""

    notes: tuple[NoteDelivery, ...]
    epoch: int = 0

    level_min, heavy, grows = 4, True, False

    @property
    def changed_keys(self) -> tuple[str, ...]:
        return tuple(one.key for one in self.notes)


class NoteLinkError(Command[Done], frozen=True, tag="note_link_error"):
    """Record why a steward cannot use a link's target, or (empty) that it can. Refused: StaleSteward."""

    link: int
    error: str
    epoch: int = 0

    level_min, heavy, grows = 3, False, False
    changed_keys = ()


class RecheckKey(Command[Done], frozen=True, tag="recheck_key"):
    """Put the newest replicated version of a key back into the backlog. A previous steward sends this command if one of
    its requests may have reached the target late, so the command has no epoch."""

    link: int
    key: str

    level_min, heavy, grows = 3, True, False

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


class AskLinks(Command[Done], frozen=True, tag="ask_links"):
    """Have the steward check the targets of a bucket, and retry the failed versions at once. Refused: NoSuchBucket."""

    bucket: str

    level_min, heavy, grows = 4, False, False
    changed_keys = ()


class NoteLinkChecked(Command[Done], frozen=True, tag="note_link_checked"):
    """Record that the request `asked` is done for the steward's slices, or for all slices if the link `still_fails`.
    If the target `has_lost` a replica, a verification begins. Refused: StaleSteward."""

    link: int
    asked: int = 0
    has_lost: bool = False
    epoch: int = 0
    still_fails: bool = False

    level_min, heavy, grows = 4, False, False
    changed_keys = ()


class VerifyLinks(Command[Done], frozen=True, tag="verify_links"):
    """Begin a verification of a bucket's link to `target`, or (empty) of all its links. One that is in progress with
    the same options continues. With `cancels`, end it and forget its result. Refused: NoSuchBucket, NoSuchRule."""

    bucket: str
    target: str = ""
    reads: bool = False
    repairs: bool = False
    overwrites: bool = False
    cancels: bool = False

    level_min, heavy, grows = 4, False, False
    changed_keys = ()


class ReplicaRepair(msgspec.Struct, frozen=True, array_like=True):
    """A version to send again. With a `replica_id`, that replica only needs the version's tags and lock."""

    key: str
    revision: int
    replica_id: str = ""


class NoteVerified(Command[Done], frozen=True, tag="note_verified"):
    """Record a step of a verification, unless that has another `turn` by now. `unsendable` is the link's counter before
    the step. Refused: StaleSteward."""

    link: int
    turn: int
    position: Position | None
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
    | NoteDelivery
    | NoteDeliveries
    | NoteLinkError
    | RecheckKey
    | AskLinks
    | NoteLinkChecked
    | VerifyLinks
    | NoteVerified
)
