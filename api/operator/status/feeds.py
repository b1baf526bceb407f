"""The change feeds in the status: how much of their cap they take."""

from collections.abc import Sequence

from api.operator.schema import FeedFacts
from cluster.limits import MIB
from cluster.text import plural
from metaraft.protocol.queries.feeds import FeedState

_NAMED_MAX = 5


def feed_facts(feeds: Sequence[FeedState], cap_bytes: int) -> FeedFacts:
    """The facts of all feeds."""
    return FeedFacts(
        buckets=sum(state.feed.state == "on" for state in feeds),
        bytes=sum(state.stored.bytes for state in feeds),
        backlog_bytes=sum(state.backlog_bytes for state in feeds),
        bytes_max=cap_bytes,
        full=[state.feed.bucket for state in feeds if state.feed.full and state.feed.state == "on"],
    )


def feed_notes(facts: FeedFacts) -> list[str]:
    """The lines of the status; none without a feed."""
    if not (facts.buckets or facts.bytes):
        return []
    line = (
        f"change feeds: {plural(facts.buckets, 'bucket')}, {facts.bytes / MIB:,.1f} of {facts.bytes_max / MIB:,.1f} MiB"
    )
    if 2 * facts.backlog_bytes >= facts.bytes_max:
        share = 100 * facts.backlog_bytes // max(1, facts.bytes_max)
        line += f"; undelivered changes take {share} % of that cap: see `trilith target list`"
    full = [f"the bucket {name} refuses changes: its feed is full, and a target lags" for name in facts.full]
    return [line, *full[:_NAMED_MAX]]
