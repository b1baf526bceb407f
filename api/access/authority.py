"""What a call was authorized for. Each of its reads and commits finds out whether that is still true.

A decision is made by rules that this process has cached, together with the access revision that they were read at
(`metaraft.protocol.iam`). Each response to a read carries the one in force: if it is another one, the call is
authorized again, by new rules, before anything is returned. A commit carries the revision of the decision, and has no
effect if the rules have changed. So each request is decided by rules that were in force after it arrived, and usually
needs no query for them.

The same holds for the owner, ACL and tags of an object that a decision depended on: a read that finds other ones
authorizes the call again, by what it has found, and a commit has no effect.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Protocol

from metaraft.protocol.envelope import ObjectName, Objects, access_of
from metaraft.protocol.model import Version

_OUTDATED = -1
"""In place of a revision: the next read or commit decides all again."""


class Rules(Protocol):
    """The rules in force, as far as this process knows."""

    @property
    def access_revision(self) -> int:
        """The highest access revision that a read returned; 0: unknown."""


type Recheck[C] = Callable[[C], Awaitable[int]]
"""Decides once more about a call. Returns the revision of the rules, or raises Refused.

It gets the call and does not keep it: a commit after a long upload has a later deadline, and a cycle of references in
each request costs pauses of 20 ms for the garbage collector (measured)."""


@dataclass(slots=True)
class Authority[C]:
    """The decisions about one call. `revision` is that of their rules; `confirmed`: a read or commit has shown that it
    was in force after the call began."""

    revision: int = 0
    confirmed: bool = False
    _rules: Rules | None = None
    _rechecks: list[Recheck[C]] = field(default_factory=list)
    _versions: dict[ObjectName, Version | None] = field(default_factory=dict)
    _decisive: dict[ObjectName, None] = field(default_factory=dict)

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

    def note_found(self, name: ObjectName, version: Version) -> None:
        """A read has found this version. `confirm` must follow."""
        if name in self._decisive and access_of(version) != access_of(self._versions[name]):
            self.revision = _OUTDATED
        self._versions[name] = version

    def forget_objects(self) -> None:
        """Let further decisions read their objects again."""
        self._versions.clear()
        self._decisive.clear()

    def add(self, rules: Rules, recheck: Recheck[C], revision: int) -> None:
        """Note a decision. All are repeated if the first ones were made by other rules."""
        if self._rechecks and revision != self.revision:
            self.revision = _OUTDATED
        else:
            self.revision = revision
        self._rules = rules
        self._rechecks.append(recheck)

    async def confirm(self, call: C) -> None:
        """Call this after a read: authorize the call again if the rules have changed. Raises Refused, Unavailable."""
        if self._rules is not None and self._rules.access_revision != self.revision:
            await self.renew(call)
        self.confirmed = True

    async def renew(self, call: C) -> None:
        """Authorize the call again, by the rules in force. Raises Refused, Unavailable."""
        while True:
            revisions = {await recheck(call) for recheck in self._rechecks}
            if len(revisions) <= 1:
                self.revision = max(revisions, default=0)
                return
