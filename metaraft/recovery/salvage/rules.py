"""What the loss of each kind of row means. Pure. Every kind has a rule, and a test checks that."""

import enum
from typing import NamedTuple

from metaraft.rows.schema import Kind


class Loss(enum.Enum):
    COUNTED = enum.auto()
    """Bookkeeping. It is made again or starts again, and a command that succeeds without it has done the right
    thing."""
    INDEXED = enum.auto()
    """It follows from other rows and is made again, but commands decide by it."""
    DROPPED = enum.auto()
    """It exists only here. A doubtful row is dropped, because it may grant or do what was revoked."""
    GUARDED = enum.auto()
    """It exists only here. A doubtful row is used, and what depends on it is closed or set aside."""


class Rule(NamedTuple):
    """If there is a `noun`, the report names each gap in the kind by it."""

    loss: Loss
    noun: str = ""


_COUNTED, _INDEXED, _GUARDED = Rule(Loss.COUNTED), Rule(Loss.INDEXED), Rule(Loss.GUARDED)

RULES: dict[Kind, Rule] = {
    # the cluster: `metaraft.recovery.salvage.repair`, and `metaraft.backup.restore`
    Kind.LOCAL: _COUNTED,
    Kind.STATE: _COUNTED,  # no retention ends until the clock is confirmed
    Kind.SPACE: _COUNTED,  # revisions go on above all that were used
    Kind.RESULTS: _COUNTED,
    Kind.STEWARDSHIP: _COUNTED,
    Kind.SHARES: _COUNTED,
    Kind.RESERVATIONS: _COUNTED,
    Kind.MEMBERSHIP: _COUNTED,
    Kind.TRUST: _COUNTED,  # the new cluster has new keys
    Kind.PAUSE: _COUNTED,
    Kind.UNDER_REPLICATED: _COUNTED,
    Kind.REPAIR: _COUNTED,
    Kind.SLICE_SCAN: _COUNTED,
    Kind.DISK: Rule(Loss.GUARDED, "the states and classes of disks"),  # the disks at hand are registered again
    Kind.CLASS: Rule(Loss.GUARDED, "unused storage classes"),  # versions have a copy of theirs
    Kind.TARGET: Rule(Loss.DROPPED, "targets"),  # with the replication and the notifications to them
    Kind.EDGE: Rule(Loss.DROPPED, "edges"),
    Kind.BACKUP: Rule(Loss.DROPPED, "schedules of backups"),
    # `metaraft.recovery.salvage.access`
    Kind.USER: Rule(Loss.DROPPED, "users"),  # with their keys; a user's row has its groups and its boundary
    Kind.ACCESS_KEY: Rule(Loss.DROPPED, "access keys"),
    Kind.GROUP: Rule(Loss.DROPPED, "groups"),  # their users are closed
    Kind.ROLE: Rule(Loss.DROPPED, "roles"),
    Kind.PROFILE: Rule(Loss.DROPPED, "instance profiles"),
    Kind.POLICY: Rule(Loss.DROPPED, "named policies"),  # whoever has one, also as a boundary, is closed
    Kind.POLICY_DOCUMENT: Rule(Loss.DROPPED),  # the policy denies everything
    Kind.INLINE_POLICY: _GUARDED,  # whoever may have had one is closed
    Kind.SIGN_OUT: Rule(Loss.DROPPED),  # all sessions of the console end
    Kind.NAMED_KEY: Rule(Loss.GUARDED, "encryption keys"),  # a doubtful one is disabled
    Kind.USER_ID: _INDEXED,  # the id of a lost user stays taken
    Kind.USER_EMAIL: _INDEXED,
    Kind.USER_KEY: _INDEXED,
    Kind.ENTITY_NAME: _INDEXED,
    Kind.MEMBER: _INDEXED,
    Kind.POLICY_USE: _INDEXED,
    Kind.ACCOUNT: _COUNTED,
    Kind.ACCESS_CHANGES: _COUNTED,
    # `metaraft.recovery.salvage.buckets`
    Kind.BUCKET: Rule(Loss.GUARDED, "whole buckets"),  # one with a name or objects is made again, and closed
    Kind.NAME: _INDEXED,
    Kind.SETTING: Rule(Loss.DROPPED, "settings"),  # the bucket is closed if one may have limited access
    Kind.QUOTA: Rule(Loss.GUARDED, "quotas"),
    Kind.LIFECYCLE_RULES: Rule(Loss.DROPPED),  # nothing expires
    Kind.LIFECYCLE_SCAN: _COUNTED,
    Kind.LIFECYCLE_TOTALS: _COUNTED,
    Kind.INVENTORY: Rule(Loss.DROPPED, "inventories"),
    Kind.INVENTORY_DUE: _COUNTED,
    Kind.REPORT_FILE: _COUNTED,  # running reports start again
    Kind.REPLICATION: _GUARDED,  # it is removed from a bucket whose rules or links are not certain
    Kind.BACKLOG: _COUNTED,
    Kind.SUBSCRIPTION: Rule(Loss.DROPPED, "notifications"),
    Kind.FEED: _COUNTED,
    Kind.CHANGE: _COUNTED,  # the feed starts again, which its readers notice
    Kind.JOB: Rule(Loss.DROPPED, "running jobs"),  # the others fail
    Kind.ENDED_JOB: _COUNTED,
    # `metaraft.recovery.salvage.objects`
    Kind.VERSION: Rule(Loss.GUARDED, "objects"),  # a delete marker hides the older versions; a lock is in the same row
    Kind.NULL: _INDEXED,
    Kind.GIVEN_ID: _INDEXED,
    Kind.UPLOAD: Rule(Loss.DROPPED, "unfinished uploads"),
    Kind.PART: _GUARDED,  # the object is lost
    Kind.PART_CHUNKS: _GUARDED,
    Kind.STRIPE: _GUARDED,  # the object is lost, because only this row has the order of the fragments
    # `metaraft.recovery.salvage.snapshots`
    Kind.PAST: Rule(Loss.GUARDED, "versions in snapshots and history"),  # no older version shows in their place
    Kind.FORMER: Rule(Loss.DROPPED, "former tags and ACLs in snapshots and history"),
    Kind.SNAPSHOT: Rule(Loss.DROPPED, "snapshots"),
    Kind.TIMELINE: Rule(Loss.DROPPED, "schedules of snapshots"),
    Kind.TICK: Rule(Loss.DROPPED),  # the history starts again
    Kind.LABEL: _INDEXED,
    Kind.ENDED: _COUNTED,
    Kind.KEPT: _COUNTED,
    # `metaraft.recovery.salvage.counts`
    Kind.CHUNK: _COUNTED,  # the disks show the holders
    Kind.ZERO: _COUNTED,
    Kind.TRASH: _COUNTED,
    Kind.ASSEMBLY: _COUNTED,
    Kind.BUCKET_USAGE: _COUNTED,
    Kind.OWNER_USAGE: _COUNTED,
    Kind.SAVING: _COUNTED,
    Kind.TWIN: _COUNTED,  # twins count in full
    Kind.CONVERSION: _COUNTED,  # conversions and rewrites start again
    Kind.REWRITE: _COUNTED,
    Kind.REWRITE_PROGRESS: _COUNTED,
}


def kinds_with(loss: Loss) -> frozenset[Kind]:
    return frozenset(kind for kind, rule in RULES.items() if rule.loss is loss)
