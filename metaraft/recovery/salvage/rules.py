"""Defines how a salvage handles the loss of each kind of row. Does no I/O. Every kind has a rule, and a test checks
that."""

import enum
from typing import NamedTuple

from metaraft.rows.schema import Kind


class LossHandling(enum.Enum):
    COUNTED = enum.auto()
    """Bookkeeping rows. They are recomputed or reset, and a command that succeeds without them has had the correct
    effect."""
    INDEXED = enum.auto()
    """Index rows. They are rebuilt from other rows, but the outcome of commands depends on them."""
    DROPPED = enum.auto()
    """Primary data that cannot be rebuilt. A possibly outdated row is dropped, because it may grant or do something
    that was revoked."""
    GUARDED = enum.auto()
    """Primary data that cannot be rebuilt. A possibly outdated row is kept, and access to whatever depends on it is
    blocked, or that data is moved to a lost-and-found bucket."""


class LossRule(NamedTuple):
    """How a salvage handles lost rows of one kind. If `noun` is set, each lost key range is reported to the operator
    under that description."""

    loss: LossHandling
    noun: str = ""


_COUNTED, _INDEXED, _GUARDED = (
    LossRule(LossHandling.COUNTED),
    LossRule(LossHandling.INDEXED),
    LossRule(LossHandling.GUARDED),
)

LOSS_RULES: dict[Kind, LossRule] = {
    # Cluster-wide rows, handled by `metaraft.recovery.salvage.repair` and `metaraft.backup.restore`.
    Kind.LOCAL: _COUNTED,
    Kind.STATE: _COUNTED,  # if this row is lost, no retention period expires until the cluster clock is confirmed
    Kind.SPACE: _COUNTED,  # if this row is lost, new revisions start above all revisions that were used
    Kind.RESULTS: _COUNTED,
    Kind.STEWARDSHIP: _COUNTED,
    Kind.SHARES: _COUNTED,
    Kind.RESERVATIONS: _COUNTED,
    Kind.MEMBERSHIP: _COUNTED,
    Kind.TRUST: _COUNTED,  # the recovered cluster gets new node keys
    Kind.PAUSE: _COUNTED,
    Kind.STANDBY: _COUNTED,  # a recovered cluster has a new log, which no standby follows
    Kind.UNDER_REPLICATED: _COUNTED,
    Kind.REPAIR: _COUNTED,
    Kind.SLICE_SCAN: _COUNTED,
    # The rows of this host's disks are recreated by registering the disks again.
    Kind.DISK: LossRule(LossHandling.GUARDED, "the states and storage classes of disks"),
    # Each object version stores a copy of its storage class.
    Kind.CLASS: LossRule(LossHandling.GUARDED, "unused storage classes"),
    # If a target's row is lost, the replication and the notifications to that target are dropped too.
    Kind.TARGET: LossRule(LossHandling.DROPPED, "targets"),
    Kind.EDGE: LossRule(LossHandling.DROPPED, "edges"),
    Kind.BACKUP: LossRule(LossHandling.DROPPED, "backup schedules"),
    # Access control rows, handled by `metaraft.recovery.salvage.access`. If a user's row is lost, the user's access
    # keys, group memberships and permissions boundary are dropped too.
    Kind.USER: LossRule(LossHandling.DROPPED, "users"),
    Kind.ACCESS_KEY: LossRule(LossHandling.DROPPED, "access keys"),
    Kind.GROUP: LossRule(LossHandling.DROPPED, "groups"),  # the users of a lost group are denied all access
    Kind.ROLE: LossRule(LossHandling.DROPPED, "roles"),
    Kind.PROFILE: LossRule(LossHandling.DROPPED, "instance profiles"),
    # Identities that use a lost policy are denied all access.
    Kind.POLICY: LossRule(LossHandling.DROPPED, "named policies"),
    Kind.POLICY_DOCUMENT: LossRule(LossHandling.DROPPED),  # a lost document is replaced by one that denies everything
    Kind.INLINE_POLICY: _GUARDED,  # identities that may have lost an inline policy are denied all access
    Kind.SIGN_OUT: LossRule(LossHandling.DROPPED),  # if lost, all console sessions are signed out
    Kind.NAMED_KEY: LossRule(LossHandling.GUARDED, "encryption keys"),  # a key whose row may be outdated is disabled
    Kind.USER_ID: _INDEXED,  # the id of a lost user stays reserved
    Kind.USER_EMAIL: _INDEXED,
    Kind.USER_KEY: _INDEXED,
    Kind.ENTITY_NAME: _INDEXED,
    Kind.MEMBER: _INDEXED,
    Kind.POLICY_USE: _INDEXED,
    Kind.ACCOUNT: _COUNTED,
    Kind.ACCESS_CHANGES: _COUNTED,
    # Bucket rows, handled by `metaraft.recovery.salvage.buckets`. A lost bucket is recreated, with access to it
    # blocked, if its name or its objects survive.
    Kind.BUCKET: LossRule(LossHandling.GUARDED, "entire buckets"),
    Kind.NAME: _INDEXED,
    # Access to the bucket is blocked if it may have lost a setting that restricts access.
    Kind.SETTING: LossRule(LossHandling.DROPPED, "settings"),
    Kind.QUOTA: LossRule(LossHandling.GUARDED, "quotas"),
    Kind.LIFECYCLE_RULES: LossRule(LossHandling.DROPPED),  # if the rules are lost, no object expires
    Kind.LIFECYCLE_SCAN: _COUNTED,
    Kind.LIFECYCLE_TOTALS: _COUNTED,
    Kind.INVENTORY: LossRule(LossHandling.DROPPED, "inventories"),
    Kind.INVENTORY_DUE: _COUNTED,
    Kind.REPORT_FILE: _COUNTED,  # running inventory reports are restarted
    Kind.REPLICATION: _GUARDED,  # a bucket whose replication rows may be outdated stops replicating
    Kind.BACKLOG: _COUNTED,
    Kind.SUBSCRIPTION: LossRule(LossHandling.DROPPED, "notifications"),
    Kind.FEED: _COUNTED,
    Kind.CHANGE: _COUNTED,  # if changes are lost, the feed restarts, which its readers detect
    Kind.JOB: LossRule(LossHandling.DROPPED, "running jobs"),  # surviving jobs are marked as failed
    Kind.ENDED_JOB: _COUNTED,
    # Object rows, handled by `metaraft.recovery.salvage.objects`. If a version is lost, a delete marker hides the key's
    # older versions. The object lock of a lost version is lost with it.
    Kind.VERSION: LossRule(LossHandling.GUARDED, "objects"),
    Kind.NULL: _INDEXED,
    Kind.GIVEN_ID: _INDEXED,
    Kind.UPLOAD: LossRule(LossHandling.DROPPED, "unfinished uploads"),
    Kind.PART: _GUARDED,  # an object with a lost part is lost
    Kind.PART_CHUNKS: _GUARDED,
    # If this row is lost, so is the object: only this row has the order of the erasure-coded fragments.
    Kind.STRIPE: _GUARDED,
    # Snapshot and history rows, handled by `metaraft.recovery.salvage.snapshots`. A snapshot never shows an older
    # version in place of a lost version.
    Kind.PAST: LossRule(LossHandling.GUARDED, "versions in snapshots and history"),
    Kind.PREVIOUS: LossRule(LossHandling.DROPPED, "previous tags and ACLs in snapshots and history"),
    Kind.SNAPSHOT: LossRule(LossHandling.DROPPED, "snapshots"),
    Kind.TIMELINE: LossRule(LossHandling.DROPPED, "snapshot schedules"),
    Kind.TICK: LossRule(LossHandling.DROPPED),  # if lost, the bucket's history restarts
    Kind.LABEL: _INDEXED,
    Kind.ENDED: _COUNTED,
    Kind.KEPT: _COUNTED,
    # Counter rows, handled by `metaraft.recovery.salvage.counts`.
    Kind.CHUNK: _COUNTED,  # the disks that store a chunk are found again by listing the disks
    Kind.ZERO: _COUNTED,
    Kind.TRASH: _COUNTED,
    Kind.ASSEMBLY: _COUNTED,
    Kind.BUCKET_USAGE: _COUNTED,
    Kind.OWNER_USAGE: _COUNTED,
    Kind.SAVING: _COUNTED,
    Kind.TWIN: _COUNTED,  # if this row is lost, restored copies of a version count in full against quotas
    Kind.CONVERSION: _COUNTED,  # conversions and rewrites are restarted
    Kind.REWRITE: _COUNTED,
    Kind.REWRITE_PROGRESS: _COUNTED,
}


def row_kinds_with_loss_handling(loss: LossHandling) -> frozenset[Kind]:
    return frozenset(kind for kind, rule in LOSS_RULES.items() if rule.loss is loss)
