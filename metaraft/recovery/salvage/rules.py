"""Defines how a salvage handles the loss of each kind of row. Does no I/O. Every kind has a rule, and a test checks
that."""

import enum
from typing import NamedTuple

from metaraft.rows.schema import Kind


class Loss(enum.Enum):
    COUNTED = enum.auto()
    """Bookkeeping rows. They are recomputed or reset, and a command that succeeds without them has had the correct
    effect."""
    INDEXED = enum.auto()
    """Index rows. They are rebuilt from other rows, but the outcome of commands depends on them."""
    DROPPED = enum.auto()
    """Primary data that cannot be rebuilt. A doubtful row is dropped, because it may grant or do something that was
    revoked."""
    GUARDED = enum.auto()
    """Primary data that cannot be rebuilt. A doubtful row is kept, and whatever depends on it is blocked or moved to a
    lost-and-found bucket."""


class Rule(NamedTuple):
    """How a salvage handles lost rows of one kind. If `noun` is set, each gap is reported to the operator under that
    description."""

    loss: Loss
    noun: str = ""


_COUNTED, _INDEXED, _GUARDED = Rule(Loss.COUNTED), Rule(Loss.INDEXED), Rule(Loss.GUARDED)

RULES: dict[Kind, Rule] = {
    # Cluster-wide rows, handled by `metaraft.recovery.salvage.repair` and `metaraft.backup.restore`.
    Kind.LOCAL: _COUNTED,
    Kind.STATE: _COUNTED,  # if lost, no retention expires until the clock is confirmed
    Kind.SPACE: _COUNTED,  # if lost, revisions continue above all used revisions
    Kind.RESULTS: _COUNTED,
    Kind.STEWARDSHIP: _COUNTED,
    Kind.SHARES: _COUNTED,
    Kind.RESERVATIONS: _COUNTED,
    Kind.MEMBERSHIP: _COUNTED,
    Kind.TRUST: _COUNTED,  # the recovered cluster gets new node keys
    Kind.PAUSE: _COUNTED,
    Kind.UNDER_REPLICATED: _COUNTED,
    Kind.REPAIR: _COUNTED,
    Kind.SLICE_SCAN: _COUNTED,
    Kind.DISK: Rule(Loss.GUARDED, "the states and storage classes of disks"),  # the host's disks are registered again
    Kind.CLASS: Rule(Loss.GUARDED, "unused storage classes"),  # versions store a copy of their class
    Kind.TARGET: Rule(Loss.DROPPED, "targets"),  # replication and notifications to them are dropped too
    Kind.EDGE: Rule(Loss.DROPPED, "edges"),
    Kind.BACKUP: Rule(Loss.DROPPED, "backup schedules"),
    # Access control rows, handled by `metaraft.recovery.salvage.access`.
    Kind.USER: Rule(Loss.DROPPED, "users"),  # a lost user's access keys, groups and boundary are dropped too
    Kind.ACCESS_KEY: Rule(Loss.DROPPED, "access keys"),
    Kind.GROUP: Rule(Loss.DROPPED, "groups"),  # the users of a lost group are denied all access
    Kind.ROLE: Rule(Loss.DROPPED, "roles"),
    Kind.PROFILE: Rule(Loss.DROPPED, "instance profiles"),
    Kind.POLICY: Rule(Loss.DROPPED, "named policies"),  # identities that use a lost policy are denied all access
    Kind.POLICY_DOCUMENT: Rule(Loss.DROPPED),  # a lost document is replaced by one that denies everything
    Kind.INLINE_POLICY: _GUARDED,  # identities that may have lost one are denied all access
    Kind.SIGN_OUT: Rule(Loss.DROPPED),  # if lost, all console sessions are signed out
    Kind.NAMED_KEY: Rule(Loss.GUARDED, "encryption keys"),  # a doubtful key is disabled
    Kind.USER_ID: _INDEXED,  # the id of a lost user stays reserved
    Kind.USER_EMAIL: _INDEXED,
    Kind.USER_KEY: _INDEXED,
    Kind.ENTITY_NAME: _INDEXED,
    Kind.MEMBER: _INDEXED,
    Kind.POLICY_USE: _INDEXED,
    Kind.ACCOUNT: _COUNTED,
    Kind.ACCESS_CHANGES: _COUNTED,
    # Bucket rows, handled by `metaraft.recovery.salvage.buckets`.
    Kind.BUCKET: Rule(Loss.GUARDED, "entire buckets"),  # recreated and blocked if its name or objects survive
    Kind.NAME: _INDEXED,
    Kind.SETTING: Rule(Loss.DROPPED, "settings"),  # the bucket is blocked if it may have lost an access setting
    Kind.QUOTA: Rule(Loss.GUARDED, "quotas"),
    Kind.LIFECYCLE_RULES: Rule(Loss.DROPPED),  # if the rules are lost, no object expires
    Kind.LIFECYCLE_SCAN: _COUNTED,
    Kind.LIFECYCLE_TOTALS: _COUNTED,
    Kind.INVENTORY: Rule(Loss.DROPPED, "inventories"),
    Kind.INVENTORY_DUE: _COUNTED,
    Kind.REPORT_FILE: _COUNTED,  # running inventory reports are restarted
    Kind.REPLICATION: _GUARDED,  # a bucket with doubtful rules or links stops replicating
    Kind.BACKLOG: _COUNTED,
    Kind.SUBSCRIPTION: Rule(Loss.DROPPED, "notifications"),
    Kind.FEED: _COUNTED,
    Kind.CHANGE: _COUNTED,  # if changes are lost, the feed restarts, which its readers detect
    Kind.JOB: Rule(Loss.DROPPED, "running jobs"),  # surviving jobs are marked as failed
    Kind.ENDED_JOB: _COUNTED,
    # Object rows, handled by `metaraft.recovery.salvage.objects`.
    # A delete marker hides older versions; a lost version's lock is lost with it.
    Kind.VERSION: Rule(Loss.GUARDED, "objects"),
    Kind.NULL: _INDEXED,
    Kind.GIVEN_ID: _INDEXED,
    Kind.UPLOAD: Rule(Loss.DROPPED, "unfinished uploads"),
    Kind.PART: _GUARDED,  # an object with a lost part is lost
    Kind.PART_CHUNKS: _GUARDED,
    Kind.STRIPE: _GUARDED,  # a lost stripe loses its object: only this row has the order of the fragments
    # Snapshot and history rows, handled by `metaraft.recovery.salvage.snapshots`.
    # An older version never appears instead of a lost one.
    Kind.PAST: Rule(Loss.GUARDED, "versions in snapshots and history"),
    Kind.FORMER: Rule(Loss.DROPPED, "previous tags and ACLs in snapshots and history"),
    Kind.SNAPSHOT: Rule(Loss.DROPPED, "snapshots"),
    Kind.TIMELINE: Rule(Loss.DROPPED, "snapshot schedules"),
    Kind.TICK: Rule(Loss.DROPPED),  # if lost, the bucket's history restarts
    Kind.LABEL: _INDEXED,
    Kind.ENDED: _COUNTED,
    Kind.KEPT: _COUNTED,
    # Counter rows, handled by `metaraft.recovery.salvage.counts`.
    Kind.CHUNK: _COUNTED,  # holders are rediscovered by listing the disks
    Kind.ZERO: _COUNTED,
    Kind.TRASH: _COUNTED,
    Kind.ASSEMBLY: _COUNTED,
    Kind.BUCKET_USAGE: _COUNTED,
    Kind.OWNER_USAGE: _COUNTED,
    Kind.SAVING: _COUNTED,
    Kind.TWIN: _COUNTED,  # if lost, restored copies count in full against quotas
    Kind.CONVERSION: _COUNTED,  # conversions and rewrites are restarted
    Kind.REWRITE: _COUNTED,
    Kind.REWRITE_PROGRESS: _COUNTED,
}


def kinds_with(loss: Loss) -> frozenset[Kind]:
    return frozenset(kind for kind, rule in RULES.items() if rule.loss is loss)
