"""What the latest changes of access rules were about, so that a change voids only the decisions that rest on it. Pure.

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

From feature level 3 on, each step of the access revision changes one subject (`metaraft.state.iam.changes`). A decision
notes the subjects of all that it reads, and the access revision from before the first read.

Why a decision holds as long as none of its subjects has changed since that revision:
1. A decision is a function of the request and of the rules that it reads. Temporary credentials carry their own
   policies, and the rest of their rules is read from their role and their access key.
2. Each of these rules belongs to a noted subject. That includes a name under which nothing was found.
3. A link from one subject to another is part of the first: a user's groups belong to the user, a group's policies to
   the group. So no other subject can begin to apply without a change of a noted one.
4. So the same reads would return the same rules, and give the same decision.

In any doubt a decision is void: if it is older than the known changes, if it could not name its subjects, and after a
change without a subject. Below level 3 no change has one. Two subjects with equal hashes only void more decisions.
"""

from collections.abc import Iterable
from functools import cached_property, lru_cache
from itertools import count

from blake3 import blake3

from metaraft.protocol.iam.model import Entity

CHANGES_MAX = 1024
"""The latest changes that are kept (about as many as one API process has requests in progress). This limit and
the hash of a subject are part of the storage format."""

type Subject = int

type Subjects = tuple[Subject, ...]

EVERY_SUBJECT: Subject = 0
"""Among the subjects of a decision: any change voids it."""


def key_subject(access_key: str) -> Subject:
    """The subject of an access key."""
    return _subject("key", "", access_key)


def user_subject(name: str) -> Subject:
    """The subject of a user. The names of users are unique in the cluster."""
    return _subject("user", "", name)


def entity_subject(entity: Entity) -> Subject:
    """The subject of a user, group, role, managed policy or instance profile."""
    return user_subject(entity.name) if entity.kind == "user" else _subject(entity.kind, entity.account, entity.name)


@lru_cache(maxsize=1024)
def bucket_subject(name: str) -> Subject:
    """The subject of a bucket."""
    return _subject("bucket", "", name)


@lru_cache(maxsize=1024)
def named_key_subject(name: str) -> Subject:
    """The subject of a named key."""
    return _subject("named key", "", name)


@lru_cache(maxsize=256)
def edge_subject(name: str) -> Subject:
    """The subject of an edge."""
    return _subject("edge", "", name)


def _subject(kind: str, account: str, name: str) -> Subject:
    """IAM does not distinguish names by case, so names that differ only in ASCII case share a subject."""
    return int.from_bytes(blake3(f"{kind}\0{account}\0{name}".encode(errors="replace").lower()).digest(8))


class AccessChanges:
    """An access revision, and the `subjects` of the steps that led to it, oldest first. Immutable."""

    def __init__(self, revision: int = 0, subjects: Subjects = ()) -> None:
        self.revision = revision
        self.subjects = subjects

    def leave_valid(self, subjects: Iterable[Subject], since: int) -> bool:
        """Whether none of the subjects has changed after the revision `since`, as far as that is certain."""
        if since == self.revision:
            return True
        if not 0 < self.revision - since <= len(self.subjects):
            return False
        changed_at = self._changed_at
        return all(changed_at.get(subject, 0) <= since for subject in subjects)

    def after(self, revision: int) -> Subjects:
        """The known subjects of the steps after a revision."""
        return self.subjects[revision - self.revision :] if revision < self.revision else ()

    def extended(self, revision: int, subjects: Subjects) -> "AccessChanges":
        """These changes and later ones, of which `subjects` are the last steps up to `revision`."""
        steps = revision - self.revision
        if steps <= 0:
            return self
        known = self.subjects + subjects[-steps:] if steps <= len(subjects) else subjects
        return AccessChanges(revision, known[-CHANGES_MAX:])

    @cached_property
    def _changed_at(self) -> dict[Subject, int]:
        first = self.revision - len(self.subjects) + 1
        return dict(zip(self.subjects, count(first), strict=False)) | {EVERY_SUBJECT: self.revision}
