"""The status section for change feeds: how much of their size limit they use."""

from api.core.feed.watch import read_feeds
from api.operator.schema import FeedFacts
from api.operator.status.report import SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from cluster.limits import MIB
from cluster.text import plural
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.feeds import FeedState

_FEEDS: tuple[MetricDefinition[FeedFacts], ...] = (
    ("trilith_feed_buckets", "Buckets whose change feed is on.", lambda one: one.buckets),
    (
        "trilith_feed_full_buckets",
        "Buckets that reject writes because their change feed is full.",
        lambda one: len(one.full),
    ),
    ("trilith_feed_bytes", "Size of all change feeds.", lambda one: one.bytes),
    (
        "trilith_feed_backlog_bytes",
        "Bytes in change feeds that are not yet delivered to a target.",
        lambda one: one.backlog_bytes,
    ),
    ("trilith_feed_cap_bytes", "The size at which the largest feeds are trimmed.", lambda one: one.bytes_max),
)


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Report the size of all change feeds, and the buckets that reject writes because their feed is full."""
    feeds = await survey.read_once_per_poll(read_all_change_feeds)
    survey.facts.feeds = facts = FeedFacts(
        buckets=sum(state.feed.state == "on" for state in feeds),
        bytes=sum(state.stored.bytes for state in feeds),
        backlog_bytes=sum(state.backlog_bytes for state in feeds),
        bytes_max=survey.config.limits.feed_bytes_max,
        full=[state.feed.bucket for state in feeds if state.feed.full and state.feed.state == "on"],
    )
    for name in facts.full:
        text = f"the bucket {name} rejects writes: its change feed is full, because a target is behind"
        report.add("degraded", text, "target", "list")
    if (share := 100 * facts.backlog_bytes // max(1, facts.bytes_max)) >= 50:
        report.add("advice", f"undelivered changes use {share} % of the size limit of change feeds", "target", "list")
    if facts.buckets or facts.bytes:
        size = f"{facts.bytes / MIB:,.1f} of {facts.bytes_max / MIB:,.1f} MiB"
        report.add("fact", f"change feeds: {plural(facts.buckets, 'bucket')}, {size}")
    report.add_metrics(_FEEDS, [facts])


async def read_all_change_feeds(survey: StatusInputs) -> list[FeedState]:
    """Read all change feeds with their subscriptions."""
    return await read_feeds(survey.calls)
