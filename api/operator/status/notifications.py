"""The state of notifications in the status: the lag and the last error of each target."""

from collections.abc import Iterable, Iterator

from api.events.notifications.lag import by_target, deliveries
from api.events.notifications.schema import Delivery
from api.operator.schema import NotificationFacts
from cluster.text import plural
from metaraft.protocol.queries.feeds import FeedState

LATE_S = 10
"""A target gets a line of its own if an event has waited this long (chosen: a cursor is stored each second)."""

TARGETS_NAMED = 5


def notification_facts(feeds: Iterable[FeedState]) -> list[NotificationFacts]:
    """The facts of each target that has a bucket."""
    found = by_target(feeds)
    return [_summed(name, deliveries(found[name])) for name in sorted(found)]


def _summed(target: str, buckets: list[Delivery]) -> NotificationFacts:
    latest = max(buckets, key=lambda one: (bool(one.failing), one.error_time))
    return NotificationFacts(
        target=target,
        buckets=len(buckets),
        lag=sum(one.lag for one in buckets),
        lag_s=max(one.lag_s for one in buckets),
        failing=sum(one.failing for one in buckets),
        delivered=sum(one.delivered for one in buckets),
        failures=sum(one.failures for one in buckets),
        missed=sum(one.missed for one in buckets),
        error=latest.error,
        error_time=latest.error_time,
    )


def notification_notes(targets: list[NotificationFacts]) -> Iterator[str]:
    """One line for all targets, and one for each of those that are furthest behind."""
    late = sorted((one for one in targets if one.failing or one.lag_s >= LATE_S), key=lambda one: -one.lag_s)
    if targets:
        state = f"{len(late)} behind" if late else "up to date"
        missed = f", {count:,} skipped or dropped" if (count := sum(one.missed for one in targets)) else ""
        delivered = sum(one.delivered for one in targets)
        yield f"notifications: {plural(len(targets), 'target')}, {state}; {delivered:,} delivered{missed}"
    for one in late[:TARGETS_NAMED]:
        cause = f"; last error: {one.error}" if one.failing else ""
        yield f"the target {one.target} is {plural(one.lag, 'change')} and {one.lag_s:,.0f} s behind{cause}"
