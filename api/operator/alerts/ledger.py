"""Decides which alerts a process sends. Does no I/O; the caller passes the time.

* An alert for a problem is due when the problem has lasted `ALERT_DELAY_S`, or `TEMPORARY_ALERT_DELAY_S` if it is
  expected to be temporary. The problem ends when no process has seen it for `RESOLVE_DELAY_S`. That timer does not run
  while the problem's status section is unknown or its host is down. The problem of a drive or a host also lasts while
  the repair is in progress. Progress findings never cause an alert.
* Each process publishes the problems that it sees, and the alerts that the webhook has received. For each problem, the
  latest entry wins.
* Of the processes that see a problem, the first by name reports its beginning. The first of all processes reports its
  end. A process with more failed attempts ranks later, so the processes take turns while the webhook rejects messages.

No rule needs a quorum. Processes that cannot reach each other may both send an alert for the same problem. A message
also arrives twice if the webhook's response is lost, or if the only host restarts on a read-only drive.
"""

import hashlib
import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from textwrap import shorten

import msgspec

from api.operator.schema import Finding, StatusFacts

ALERT_DELAY_S = 15.0
"""How long a problem must last before an alert is sent.

This is longer than an election or a process restart, and all hosts have published the problem by then.
"""

TEMPORARY_ALERT_DELAY_S = 900.0
"""How long a temporary problem must last before an alert is sent. This is longer than the reboot of a server."""

RESOLVE_DELAY_S = 30.0
"""How long a problem must be absent from the status before it counts as resolved.

The delay gives a restarted process time to detect a persistent failure again, so that a restart does not resolve the
alert.
"""

OPEN_MAX = 50
ENDED_MAX = 50
TEXT_CHARACTERS_MAX = 400
"""The maximum length of an alert text that a process shares with the other processes.

Like `OPEN_MAX` and `ENDED_MAX`, it bounds the data that a process publishes with each poll of a disk.
"""

_DETAILS = re.compile(r"([:;,.] | \().*", re.DOTALL)
_COUNTS = re.compile(
    r"(?<!\S)(at least |[\d,]+ \w+( daemons?| chunks?| buckets?| and \d+ (second|minute|hour)s?)?"
    r"|(is|are|has|have|it|them)(?!\S))"
)


class SentAlert(msgspec.Struct, frozen=True, array_like=True):
    """The last alert that was sent for a problem. `finding` is the problem's entry in the status report, or None if
    that alert reported the end of the problem."""

    at_ms: int
    finding: Finding | None


class PublishedAlerts(msgspec.Struct, array_like=True):
    """The alert state that a process shares with the other processes.

    Problems are keyed by their `problem_id`. `sees` lists the problems that the process observes. `failures` counts its
    failed attempts to send the alerts that are due.
    """

    entries: dict[str, SentAlert] = {}
    sees: list[str] = []
    failures: int = 0


@dataclass(frozen=True)
class AlertChanges:
    """The problems that have begun or ended and need an alert, keyed by their `problem_id`."""

    begun: dict[str, Finding]
    ended: dict[str, Finding]


def problem_id(finding: Finding) -> str:
    """Return an id for a problem that is the same on all hosts and stays the same over time.

    The id is a hash of the `cause` of the problem's status entry, or else of the first clause of that entry's text
    without the counts.
    """
    clause = _COUNTS.sub("", _DETAILS.sub("", finding.text))
    return hashlib.sha256((finding.cause or f"{finding.subject} {clause}").encode()).hexdigest()[:12]


class AlertLedger:
    """Tracks which problems the process `name` observes, and which alerts have already been sent."""

    def __init__(self, name: str, entries: dict[str, SentAlert]) -> None:
        self.own = PublishedAlerts(entries)
        self._name = name
        # When each problem was first seen, by problem id and by how long the problem must last before an alert is sent.
        self._since: dict[tuple[str, float], float] = {}
        # Alerts that are due but not yet sent. They are kept even if their problem ends while the webhook is down.
        self._due: dict[str, Finding] = {}
        self._seen_at: dict[str, float] = {}

    def select_alerts_to_send(
        self, facts: StatusFacts, others: Mapping[str, PublishedAlerts], now: float
    ) -> AlertChanges:
        """Process the current status and the other processes' alert state. Return the alerts that this process must
        send."""
        for other in others.values():
            self.merge_sent_alerts(other.entries)
        announced = {key: one.finding for key, one in self.own.entries.items() if one.finding}
        self._update_due_alerts(facts, announced, now)
        everyone = {**others, self._name: self.own}
        ranked = [everyone[name] for name in sorted(everyone, key=lambda name: (everyone[name].failures, name))]
        first_to_see = {key: one for one in reversed(ranked) for key in one.sees}
        self._seen_at = {
            key: now if key in first_to_see or _may_be_missing_from_status(one, facts) else self._seen_at.get(key, now)
            for key, one in announced.items()
        }
        ended = {key: one for key, one in announced.items() if now - self._seen_at[key] >= RESOLVE_DELAY_S}
        if not self._due and not ended:
            self.own.failures = 0
        begun = {key: one for key, one in self._due.items() if first_to_see[key] is self.own}
        return AlertChanges(begun, ended if ranked[0] is self.own else {})

    def record_sent_alerts(self, news: AlertChanges, wall_ms: int) -> None:
        """Record that the webhook has accepted these alerts."""
        # The new timestamp must be later than those of all existing entries, even if the hosts' clocks differ.
        at_ms = max([wall_ms, *(one.at_ms + 1 for one in self.own.entries.values())])
        self.merge_sent_alerts({key: SentAlert(at_ms, news.begun.get(key)) for key in news.begun | news.ended})
        self.own.failures = 0

    def _update_due_alerts(self, facts: StatusFacts, announced: Mapping[str, Finding], now: float) -> None:
        before, self._since = self._since, {}
        self._due = {key: one for key, one in self._due.items() if key not in announced}
        for one in facts.findings:
            if not one.is_problem or one.progress or (one.severity == "unknown" and facts.state == "unavailable"):
                continue
            key, due_at = problem_id(one), math.inf
            for wait_s in (TEMPORARY_ALERT_DELAY_S,) if one.passing else (TEMPORARY_ALERT_DELAY_S, ALERT_DELAY_S):
                due_at = min(due_at, self._since.setdefault((key, wait_s), before.get((key, wait_s), now)) + wait_s)
            is_within_limit = len(self._due) + len(announced) < OPEN_MAX or one.severity == "unavailable"
            if now >= due_at and key not in announced and is_within_limit:
                self._due[key] = msgspec.structs.replace(one, text=shorten(one.text, TEXT_CHARACTERS_MAX))
        self.own.sees = sorted({key for key, _ in self._since}.union(self._due))

    def merge_sent_alerts(self, entries: Mapping[str, SentAlert]) -> None:
        """Merge another process's records of sent alerts into this process's records. For each problem, the later
        record wins."""
        merged = dict(sorted([*entries.items(), *self.own.entries.items()], key=lambda pair: pair[1].at_ms))
        ended = sorted((one.at_ms, key) for key, one in merged.items() if one.finding is None)
        for _, key in ended[:-ENDED_MAX]:
            del merged[key]
        self.own.entries = merged


def _may_be_missing_from_status(finding: Finding, facts: StatusFacts) -> bool:
    """Return whether the status may omit a problem even though the problem still exists."""
    is_down = any(host.name == finding.host and host.state == "down" for host in facts.hosts)
    is_repaired = bool(finding.cause) and any(one.progress for one in facts.findings)
    return is_down or is_repaired or facts.leader is None or finding.subject in facts.unknown
