"""Tracks what a call was authorized for, so that each of its reads and commits can verify that the authorization still
holds.

A decision uses access rules that this process has cached, together with the access revision at which they were read
(`metaraft.protocol.iam`). The decision records the subjects of these rules: the access key, the user, the bucket and so
on. `metaraft.protocol.iam.changes` explains why the decision holds until one of these subjects changes.

Each response to a read lists the subjects that have changed. If they include one of the call's subjects, the call is
authorized again with the new rules before anything is returned. A commit carries the revision and the subjects of the
decision, and has no effect if one of the subjects has changed. So each request is decided by rules that were in force
after it arrived, and usually needs no query for them.

The same applies to the owner, ACL and tags of an object that a decision depended on. If a read finds different values,
the call is authorized again with those values. If a commit finds different values, it has no effect.
"""

from collections.abc import Awaitable, Callable
from functools import reduce
from typing import Protocol

import msgspec

from metaraft.protocol.envelope import AuthorizedObjects, ObjectName, authorization_attributes
from metaraft.protocol.iam.changes import AccessChanges, Subject
from metaraft.protocol.model import Version

_OUTDATED = -1
"""A placeholder for the access revision (the version of the access rules) that makes the next read or commit repeat all
authorization decisions."""


class AccessChangeSource(Protocol):
    """A source of information about changes of the access rules, such as the metadata client."""

    @property
    def access_changes(self) -> AccessChanges:
        """The highest access revision (version of the access rules) that a metadata read has returned, and the changes
        that led to that revision."""


type Recheck[C] = Callable[[C], Awaitable[int]]
"""A function that repeats an authorization decision for a call. It returns an access revision since which the rules
that it read are unchanged, or raises Refused.

The function receives the call as an argument instead of keeping a reference, for two reasons. A commit after a long
upload has a later deadline. And a reference cycle in each request causes garbage collector pauses of 20 ms (measured).
"""


class AuthorizationState[C](msgspec.Struct):
    """The authorization decisions of one call. They are valid unless one of their `subjects` (the users, keys, buckets
    and so on whose rules were used) has changed since `revision`, the version of the access rules.

    Code that reads rules for a decision must add their subjects. `confirmed` is true once a metadata read or commit has
    shown that the decisions were still valid after the call began.
    """

    revision: int = 0
    confirmed: bool = False
    subjects: set[Subject] = set()
    _rules: AccessChangeSource | None = None
    _rechecks: list[Recheck[C]] = []
    _versions: dict[ObjectName, Version | None] = {}
    _decisive: dict[ObjectName, None] = {}

    @property
    def objects(self) -> AuthorizedObjects:
        """The objects that the authorization decisions depend on, with the attributes that those decisions used, so
        that a metadata commit can verify that they are unchanged."""
        return tuple([(name, authorization_attributes(self._versions[name])) for name in self._decisive])

    async def record_dependency_on_object(
        self, name: ObjectName, read: Callable[[], Awaitable[Version | None]]
    ) -> Version | None:
        """Record that an authorization decision depends on an object, and return the object version that the request
        last read. If the request has not read the object, call `read`."""
        if name not in self._versions:
            self._versions[name] = await read()
        self._decisive[name] = None
        return self._versions[name]

    def last_read_version(self, name: ObjectName) -> Version | None:
        """Return the version of an object that the call last read, or None if the call has not read it."""
        return self._versions.get(name)

    def record_version(self, name: ObjectName, version: Version) -> None:
        """Record the object version that a metadata read has returned. The caller must call
        `Call.confirm_authorization` afterwards."""
        if (
            self._decisive
            and name in self._decisive
            and authorization_attributes(version) != authorization_attributes(self._versions[name])
        ):
            self.revision = _OUTDATED
        self._versions[name] = version

    def forget_object_versions(self) -> None:
        """Forget the object versions that earlier authorization decisions were based on, so that later decisions read
        their objects again."""
        self._versions.clear()
        self._decisive.clear()

    def add_decision(self, rules: AccessChangeSource, recheck: Recheck[C], revision: int) -> None:
        """Record an authorization decision, and the function that repeats it. If the access rules behind any of the
        call's decisions change, all of them are repeated."""
        self.revision = _older_access_revision(self.revision, revision) if self._rechecks else revision
        self._rules = rules
        self._rechecks.append(recheck)

    def are_rules_unchanged_since(self, rules: AccessChangeSource, since: int) -> bool:
        """Return whether none of the users, keys and buckets that the decisions depend on has changed after the access
        revision `since`, as far as this process knows.

        If so, all rules that were read since that revision were in force at the same moment.
        """
        return rules.access_changes.are_rules_unchanged_since_revision(self.subjects, since)

    def has_outdated_decisions(self) -> bool:
        """Return whether the access rules behind any of the call's authorization decisions have changed, as far as this
        process knows."""
        return self._rules is not None and not self._rules.access_changes.are_rules_unchanged_since_revision(
            self.subjects, self.revision
        )

    async def reauthorize(self, call: C) -> None:
        """Authorize the call again with the current rules. Raises Refused if it is not allowed any more, and
        Unavailable."""
        while self._rules is not None:
            self.revision = reduce(_older_access_revision, [await recheck(call) for recheck in self._rechecks])
            if self.are_rules_unchanged_since(self._rules, self.revision):
                return


def _older_access_revision(one: int, other: int) -> int:
    """Return the older of the access revisions (versions of the access rules) of two authorization decisions.

    A revision is 0 if this process had not read the metadata yet. If that applies to only one of them, return
    `_OUTDATED`, because the metadata would not check a commit with revision 0 for changed rules.
    """
    return one if one == other else min(one, other) or _OUTDATED
