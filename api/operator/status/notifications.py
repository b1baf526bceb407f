"""The status section for event notifications: the lag and the last error of each target."""

from api.core.events.notifications.lag import delivery_states, group_subscriptions_by_target
from api.core.events.notifications.schema import Delivery
from api.operator.schema import NotificationFacts
from api.operator.status.feeds import read_all_change_feeds
from api.operator.status.report import SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from cluster.text import plural
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.feeds import SubscriptionState

LATE_S = 10
"""The delivery delay from which a notification target gets its own entry in the status report. Delivery progress is
stored once a second."""

_NOTIFICATIONS: tuple[MetricDefinition[NotificationFacts], ...] = (
    ("trilith_notification_lag_changes", "Changes that are not yet delivered to the target.", lambda one: one.lag),
    ("trilith_notification_lag_seconds", "How long the oldest undelivered change has waited.", lambda one: one.lag_s),
    ("trilith_notification_failing_keys", "Object keys whose event is waiting for a retry.", lambda one: one.failing),
    ("trilith_notification_delivered_total", "Events that the target has acknowledged.", lambda one: one.delivered),
    ("trilith_notification_failures_total", "Failed delivery attempts.", lambda one: one.failures),
    (
        "trilith_notification_missed_total",
        "Changes that were skipped, or dropped because the feed was full.",
        lambda one: one.missed,
    ),
)


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Report each notification target whose deliveries are behind, and the totals over all targets."""
    found = group_subscriptions_by_target(await survey.read_once_per_poll(read_all_change_feeds))
    survey.facts.notifications = targets = [
        _sum_deliveries(name, delivery_states(found[name])) for name in sorted(found)
    ]
    late = sorted((one for one in targets if one.failing or one.lag_s >= LATE_S), key=lambda one: -one.lag_s)
    for one in late:
        stuck = [state for _, state in found[one.target] if _is_delivery_stuck(state, report)]
        text = f"the target {one.target} is {plural(one.lag, 'change')} and {one.lag_s:,.0f} s behind"
        text += f"; last error: {one.error}" if one.failing else ""
        since_ms = min((state.backlog.oldest.time_ms for state in stuck if state.backlog.oldest), default=None)
        if stuck and not one.failing:
            report.add_stalled(f"{text}, and nothing is being delivered", since_ms)
        else:
            report.add("degraded" if stuck else "advice", text, "target", "list", since_ms=since_ms)
    if targets:
        waiting = sum(one.lag for one in targets)
        behind = f"{len(late)} behind" if late else f"{plural(waiting, 'change')} waiting" if waiting else "up to date"
        missed = f", {count:,} skipped or dropped" if (count := sum(one.missed for one in targets)) else ""
        delivered = f"{sum(one.delivered for one in targets):,} delivered{missed}"
        report.add("fact", f"notifications: {plural(len(targets), 'target')}, {behind}; {delivered}")
    report.add_metrics(_NOTIFICATIONS, targets, target="target")


def _is_delivery_stuck(state: SubscriptionState, report: SectionReport) -> bool:
    """Return whether the delivery of a subscription's notifications is stuck. The subscription's cursor in the change
    feed does not advance past the oldest undelivered change."""
    one, progress = state.subscription, state.subscription.progress
    if progress.failing:
        # Track the delivered count as well as the cursor, because trimming a full feed moves the cursor without any
        # delivery.
        marks = ("cursor", progress.cursor), ("delivered", progress.delivered)
        return max(report.is_work_failing_persistently(one.id, mark, age_s=state.lag_s) for mark in marks)
    return state.lag > 0 and report.is_work_stalled(one.id, progress.cursor, progress.ahead)


def _sum_deliveries(target: str, buckets: list[Delivery]) -> NotificationFacts:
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
