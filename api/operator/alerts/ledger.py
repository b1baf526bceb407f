"""Decides which problems a process announces. Pure: the caller passes the time.

* A problem begins when it has lasted `BEGIN_S`, or `PASSING_S` if it is expected to pass by itself. It ends when no
  process has seen it for `END_S`. That time does not run while its subject is unknown or its host is down. The problem
  of a drive or a host also lasts while the repair is in progress. Progress itself is never announced.
* Each process publishes what it sees, and what the webhook has been told. For each problem the latest entry counts.
* Of the processes that see a problem, the first by name announces the begin. The first of all announces the end. A
  process with more failed attempts comes later, so all take turns while the webhook does not accept a message.

No rule needs a quorum. Processes that cannot reach each other may both announce a problem.
"""

import hashlib
import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from textwrap import shorten

import msgspec

from api.operator.schema import Finding, StatusFacts

BEGIN_S = 15.0
"""Chosen: longer than an election or the restart of a process, and all hosts have published the problem by then."""

PASSING_S = 900.0
"""Chosen: longer than the reboot of a server."""

END_S = 30.0
"""Chosen: a process that has just started finds work that keeps failing within this time."""

OPEN_MAX = 50
ENDED_MAX = 50
TEXT_CHARACTERS_MAX = 400
"""Limits of what a process publishes with each poll of a disk."""

_DETAILS = re.compile(r"([:;,.] | \().*", re.DOTALL)
_COUNTS = re.compile(r"(?<!\S)(at least |[\d,]+ \w+( daemons?| chunks?| buckets?)?|(is|are|has|have|it|them)(?!\S))")


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """The last announcement of a problem. Its `finding` is None if that was the end."""

    at_ms: int
    finding: Finding | None


class Published(msgspec.Struct, array_like=True):
    """What a process shares with the others. Problems are named by their `identity`. `failures` counts its
    attempts at the messages that are due."""

    entries: dict[str, Entry] = {}
    sees: list[str] = []
    failures: int = 0


@dataclass(frozen=True)
class News:
    """The problems that are to be announced, by their `identity`."""

    begun: dict[str, Finding]
    ended: dict[str, Finding]


def identity(finding: Finding) -> str:
    """The name of a problem on all hosts and at all times. It stands for its cause, or else for the first clause
    without its counts."""
    clause = _COUNTS.sub("", _DETAILS.sub("", finding.text))
    return hashlib.sha256((finding.cause or f"{finding.subject} {clause}").encode()).hexdigest()[:12]


class Ledger:
    """The knowledge of the process `name`."""

    def __init__(self, name: str, entries: dict[str, Entry]) -> None:
        self.own = Published(entries)
        self._name = name
        self._since: dict[tuple[str, float], float] = {}  # by problem and the time that it must last
        self._due: dict[str, Finding] = {}  # a problem stays here if it ends while the webhook is down
        self._seen_at: dict[str, float] = {}

    def decide(self, facts: StatusFacts, others: Mapping[str, Published], now: float) -> News:
        """Take in a reading of the status and what the other processes publish. Returns what this process must send."""
        for other in others.values():
            self.merge(other.entries)
        announced = {key: one.finding for key, one in self.own.entries.items() if one.finding}
        self._observe(facts, announced, now)
        everyone = {**others, self._name: self.own}
        ranked = [everyone[name] for name in sorted(everyone, key=lambda name: (everyone[name].failures, name))]
        first_to_see = {key: one for one in reversed(ranked) for key in one.sees}
        self._seen_at = {
            key: now if key in first_to_see or _is_hidden(one, facts) else self._seen_at.get(key, now)
            for key, one in announced.items()
        }
        ended = {key: one for key, one in announced.items() if now - self._seen_at[key] >= END_S}
        if not self._due and not ended:
            self.own.failures = 0
        begun = {key: one for key, one in self._due.items() if first_to_see[key] is self.own}
        return News(begun, ended if ranked[0] is self.own else {})

    def note_sent(self, news: News, wall_ms: int) -> None:
        """The webhook has accepted the news."""
        at_ms = max([wall_ms, *(one.at_ms + 1 for one in self.own.entries.values())])  # clocks differ
        self.merge({key: Entry(at_ms, news.begun.get(key)) for key in news.begun | news.ended})
        self.own.failures = 0

    def _observe(self, facts: StatusFacts, announced: Mapping[str, Finding], now: float) -> None:
        before, self._since = self._since, {}
        self._due = {key: one for key, one in self._due.items() if key not in announced}
        for one in facts.findings:
            if not one.is_problem or one.progress or (one.severity == "unknown" and facts.state == "unavailable"):
                continue
            key, due_at = identity(one), math.inf
            for wait_s in (PASSING_S,) if one.passing else (PASSING_S, BEGIN_S):
                due_at = min(due_at, self._since.setdefault((key, wait_s), before.get((key, wait_s), now)) + wait_s)
            has_room = len(self._due) + len(announced) < OPEN_MAX or one.severity == "unavailable"
            if now >= due_at and key not in announced and has_room:
                self._due[key] = msgspec.structs.replace(one, text=shorten(one.text, TEXT_CHARACTERS_MAX))
        self.own.sees = sorted({key for key, _ in self._since}.union(self._due))

    def merge(self, entries: Mapping[str, Entry]) -> None:
        """Take over the entries that are later than the known ones."""
        merged = dict(sorted([*entries.items(), *self.own.entries.items()], key=lambda pair: pair[1].at_ms))
        ended = sorted((one.at_ms, key) for key, one in merged.items() if one.finding is None)
        for _, key in ended[:-ENDED_MAX]:
            del merged[key]
        self.own.entries = merged


def _is_hidden(finding: Finding, facts: StatusFacts) -> bool:
    """Whether the status would lack the problem although it lasts."""
    is_down = any(host.name == finding.host and host.state == "down" for host in facts.hosts)
    is_repaired = bool(finding.cause) and any(one.progress for one in facts.findings)
    return is_down or is_repaired or facts.leader is None or finding.subject in facts.unknown
