"""What a call was authorized for. Each of its reads and commits finds out whether that is still true.

A decision is made by rules that this process has cached, together with the access revision that they were read at
(`metaraft.protocol.iam`). The decision notes the subjects of these rules: the key, the user, the bucket and so on.
`metaraft.protocol.iam.changes` shows why it holds until one of them changes.

Each response to a read says which subjects have changed. If one of the call's is among them, the call is authorized
again, by new rules, before anything is returned. A commit carries the revision and the subjects of the decision, and
has no effect if one of them has changed. So each request is decided by rules that were in force after it arrived, and
usually needs no query for them.

The same holds for the owner, ACL and tags of an object that a decision depended on: a read that finds other ones
authorizes the call again, by what it has found, and a commit has no effect.
"""

from collections.abc import Awaitable, Callable
from functools import reduce
from typing import Protocol

import msgspec

from metaraft.protocol.envelope import ObjectName, Objects, access_of
from metaraft.protocol.iam.changes import AccessChanges, Subject
from metaraft.protocol.model import Version

_OUTDATED = -1
"""In place of a revision: the next read or commit decides all again."""


class Rules(Protocol):
    """The rules in force, as far as this process knows."""

    @property
    def access_changes(self) -> AccessChanges:
        """The highest access revision that a read returned, and the changes that led to it."""


type Recheck[C] = Callable[[C], Awaitable[int]]
"""Decides once more about a call. Returns an access revision since which the rules that it read are unchanged, or
raises Refused.

It gets the call and does not keep it: a commit after a long upload has a later deadline, and a cycle of references in
each request costs pauses of 20 ms for the garbage collector (measured)."""


class Authority[C](msgspec.Struct):
    """The decisions about one call. They hold unless one of their `subjects` has changed after `revision`. Whoever
    reads rules for a decision adds their subjects. `confirmed`: a read or commit has shown that the decisions held
    after the call began."""

    revision: int = 0
    confirmed: bool = False
    subjects: set[Subject] = set()
    _rules: Rules | None = None
    _rechecks: list[Recheck[C]] = []
    _versions: dict[ObjectName, Version | None] = {}
    _decisive: dict[ObjectName, None] = {}

    @property
    def objects(self) -> Objects:
        """The objects that decisions depend on, for a commit."""
        return tuple([(name, access_of(self._versions[name])) for name in self._decisive])

    async def depend_on(self, name: ObjectName, read: Callable[[], Awaitable[Version | None]]) -> Version | None:
        """A version for a decision, as the call has last read it; by `read`, if it has not."""
        if name not in self._versions:
            self._versions[name] = await read()
        self._decisive[name] = None
        return self._versions[name]

    def found(self, name: ObjectName) -> Version | None:
        """A version as the call has last read it, if it has."""
        return self._versions.get(name)

    def note_found(self, name: ObjectName, version: Version) -> None:
        """A read has found this version. `Call.confirm` must follow."""
        if self._decisive and name in self._decisive and access_of(version) != access_of(self._versions[name]):
            self.revision = _OUTDATED
        self._versions[name] = version

    def forget_objects(self) -> None:
        """Let additional decisions read their objects again."""
        self._versions.clear()
        self._decisive.clear()

    def add(self, rules: Rules, recheck: Recheck[C], revision: int) -> None:
        """Note a decision. All are repeated if the rules of an earlier one have changed."""
        self.revision = _oldest(self.revision, revision) if self._rechecks else revision
        self._rules = rules
        self._rechecks.append(recheck)

    def is_unchanged(self, rules: Rules, since: int) -> bool:
        """Whether none of the subjects has changed after an access revision, as far as this process knows. Rules that
        were read since then were all in force at one moment."""
        return rules.access_changes.leave_valid(self.subjects, since)

    def is_outdated(self) -> bool:
        """Whether the rules of a decision have changed, as far as this process knows."""
        return self._rules is not None and not self._rules.access_changes.leave_valid(self.subjects, self.revision)

    async def renew(self, call: C) -> None:
        """Authorize the call again, by the rules in force. Raises Refused, Unavailable."""
        while self._rules is not None:
            self.revision = reduce(_oldest, [await recheck(call) for recheck in self._rechecks])
            if self.is_unchanged(self._rules, self.revision):
                return


def _oldest(one: int, other: int) -> int:
    """The revision for two decisions. A commit with the revision 0 of level 1 would not be checked."""
    return one if one == other else min(one, other) or _OUTDATED
