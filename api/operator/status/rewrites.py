"""The rewrites of existing objects in the status: how far they are, and what stops them."""

from collections.abc import Sequence

from msgspec.structs import asdict

from api.operator.schema import RewriteFacts
from cluster.errors import TrilithError
from cluster.text import plural
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.rewrites import ListRewrites

_NAMED_MAX = 5


async def read_rewrites(meta: Metadata, deadline: float) -> list[RewriteFacts] | None:
    """The facts of each bucket that has versions to rewrite, or None if the metadata does not respond."""
    try:
        found = await meta.read(ListRewrites(), deadline=deadline)
    except TrilithError:
        return None
    return [RewriteFacts(bucket=name, **asdict(progress)) for name, progress in sorted(found.buckets.items())]


def rewrite_notes(rewrites: Sequence[RewriteFacts]) -> list[str]:
    """A line for each of the first buckets; those with a problem come first."""
    ordered = sorted(rewrites, key=lambda one: not (one.obstacle or one.failed))
    notes = [_note(one) for one in ordered[:_NAMED_MAX]]
    more = len(ordered) - len(notes)
    return [*notes, f"{plural(more, 'more bucket is', 'more buckets are')} being rewritten"] if more else notes


def _note(facts: RewriteFacts) -> str:
    percent = 100 * (facts.done_bytes + facts.staged_bytes) // max(1, facts.done_bytes + facts.left_bytes)
    note = f"rewriting the bucket {facts.bucket}: {min(percent, 99)} % done, {plural(facts.left, 'version')} left"
    if facts.obstacle:
        note += f"; it waits: {facts.obstacle!r}"
    return note + (f"; {facts.failed} failed, such as {facts.failure!r}" if facts.failed else "")
