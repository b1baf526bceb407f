"""Tracks which access rules have changed recently, so that a change invalidates only the authorization decisions that
depend on it. Does no I/O.

The rules are divided into **subjects**. A subject is a name, whether or not anything has that name:

| subject | covers |
|---|---|
| access key | its existence, secret, status, expiry and policy |
| user | its row: path, tags, groups, boundary, rate limits, attached and inline policies |
| group, role | its row, its attached and inline policies; a role's trust policy and boundary |
| managed policy | its row and the documents of its versions |
| instance profile | its row, with its role's name |
| bucket | its existence and owner, policy, ACL, ownership, public access block and rate limits |
| named key | its row: versions, state and users |
| edge | its removal |

From feature level 3 on, each increment of the access revision changes one subject (`metaraft.state.iam.changes`). A
decision records the subjects of all rules that it reads, and the access revision from before the first read.

Why a decision stays valid as long as none of its subjects has changed since that revision:

1. A decision is a function of the request and of the rules that it reads. Temporary credentials carry their own
   policies, and the rest of their rules is read from their role and their access key.
2. Each of these rules belongs to a recorded subject. That includes a name under which nothing was found.
3. A link from one subject to another is part of the first: a user's groups belong to the user, a group's policies to
   the group. So no other subject can begin to apply without a change of a recorded subject.
4. So the same reads would return the same rules, and lead to the same decision.

In case of doubt, a decision is invalid: if it is older than the known changes, if it could not list its subjects, and
after a change without a subject. Below level 3 no change has a subject. A hash collision between two subjects only
invalidates more decisions.

A commit carries the subjects of its decision. If one has changed, the state machine refuses it, and the request is
authorized again. The response to a read lists the subjects that have changed since the process's previous read, which
also invalidates its cached rules.
"""

from collections.abc import Iterable
from functools import cached_property, lru_cache
from itertools import count

from blake3 import blake3

from metaraft.protocol.iam.model import Entity

ACCESS_CHANGES_MAX = 1024
"""The number of recent access rule changes that are kept, which is about the number of requests that one API process
has in progress. This limit is part of the storage format, as is the hash that identifies the changed user, key or
bucket."""

type Subject = int

type Subjects = tuple[Subject, ...]

EVERY_SUBJECT: Subject = 0
"""The wildcard that stands for all users, keys, buckets and other subjects of access rules. An authorization decision
that lists it is invalidated by any change of access rules."""


def access_key_subject(access_key: str) -> Subject:
    """Return the hash that identifies an access key (as a subject) in the list of recent access rule changes."""
    return _hash_subject("key", "", access_key)


def user_subject(name: str) -> Subject:
    """Return the hash that identifies a user (as a subject) in the list of recent access rule changes. User names are
    unique in the cluster, so no account is needed."""
    return _hash_subject("user", "", name)


def entity_subject(entity: Entity) -> Subject:
    """Return the hash that identifies a user, group, role, managed policy or instance profile (as a subject) in the
    list of recent access rule changes."""
    return (
        user_subject(entity.name) if entity.kind == "user" else _hash_subject(entity.kind, entity.account, entity.name)
    )


@lru_cache(maxsize=1024)
def bucket_subject(name: str) -> Subject:
    """Return the hash that identifies a bucket (as a subject) in the list of recent access rule changes."""
    return _hash_subject("bucket", "", name)


@lru_cache(maxsize=1024)
def named_key_subject(name: str) -> Subject:
    """Return the hash that identifies a named encryption key (as a subject) in the list of recent access rule
    changes."""
    return _hash_subject("named key", "", name)


@lru_cache(maxsize=256)
def edge_subject(name: str) -> Subject:
    """Return the hash that identifies an edge server (as a subject) in the list of recent access rule changes, which
    records its removal."""
    return _hash_subject("edge", "", name)


def _hash_subject(kind: str, account: str, name: str) -> Subject:
    """Hash the identity of a subject to 64 bits. IAM names are case-insensitive, so names that differ only in ASCII
    case get the same hash."""
    return int.from_bytes(blake3(f"{kind}\0{account}\0{name}".encode(errors="replace").lower()).digest(8))


class AccessChanges:
    """The recent changes of access rules: their current `revision`, and the user, key, bucket or other subject that
    each preceding revision has changed, oldest first. Immutable."""

    def __init__(self, revision: int = 0, subjects: Subjects = ()) -> None:
        self.revision = revision
        self.subjects = subjects

    def are_rules_unchanged_since_revision(self, subjects: Iterable[Subject], since: int) -> bool:
        """Return whether it is certain that the access rules of these subjects (users, keys, buckets and so on) have
        not changed after the revision `since`."""
        if since == self.revision:
            return True
        if not 0 < self.revision - since <= len(self.subjects):
            return False
        changed_at = self._change_revision_by_subject
        return all(changed_at.get(subject, 0) <= since for subject in subjects)

    def subjects_changed_after_revision(self, revision: int) -> Subjects:
        """Return the hashes of the users, keys, buckets and other subjects whose access rules have changed after
        `revision`, as far as they are known."""
        return self.subjects[revision - self.revision :] if revision < self.revision else ()

    def extended_to_revision(self, revision: int, subjects: Subjects) -> AccessChanges:
        """Return a copy that is extended up to the newer `revision`. `subjects` lists what the last revisions up to
        `revision` have changed."""
        steps = revision - self.revision
        if steps <= 0:
            return self
        known = self.subjects + subjects[-steps:] if steps <= len(subjects) else subjects
        return AccessChanges(revision, known[-ACCESS_CHANGES_MAX:])

    @cached_property
    def _change_revision_by_subject(self) -> dict[Subject, int]:
        first = self.revision - len(self.subjects) + 1
        return dict(zip(self.subjects, count(first), strict=False)) | {EVERY_SUBJECT: self.revision}
