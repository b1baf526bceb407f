"""How far versions and links are replicated, as clients and operators see it."""

import time

import msgspec

from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import Bucket, Version
from metaraft.protocol.queries.replication import LinksFound, ListLinks
from metaraft.protocol.replication import Link


class LinkState(msgspec.Struct, frozen=True):
    """The replication of one bucket to one target.

    `waiting` versions with `waiting_bytes` are not at the target yet, the oldest for `lag_s`. `failed` of them have
    failed and are retried. More may be found while it is `searching` for existing versions. `unsendable` versions can
    have no replica. `error` says why the target cannot be used.
    """

    bucket: str
    target: str
    waiting: int
    waiting_bytes: int
    lag_s: float
    failed: int
    searching: bool
    sent: int
    sent_bytes: int
    unsendable: int
    error: str


def link_states(found: LinksFound) -> list[LinkState]:
    """The links that rules use, by bucket and target."""
    states = [link_state(link, since_ms) for link, since_ms in found.links if not link.removed]
    return sorted(states, key=lambda state: (state.bucket, state.target))


def link_state(link: Link, since_ms: int | None) -> LinkState:
    """The state of a link whose oldest version has waited since that date."""
    return LinkState(
        bucket=link.bucket,
        target=link.target,
        waiting=link.waiting,
        waiting_bytes=link.waiting_bytes,
        lag_s=0.0 if since_ms is None else max(0.0, round(time.time() - since_ms / 1000, 3)),
        failed=link.failed,
        searching=link.scan is not None,
        sent=link.sent,
        sent_bytes=link.sent_bytes,
        unsendable=link.unsendable,
        error=link.error,
    )


async def read_links(meta: MetaCalls) -> LinksFound:
    """All links. Raises Unavailable."""
    return await meta.read_or(ListLinks(), LinksFound(()))


def replication_status(bucket: Bucket, version: Version) -> str | None:
    """S3's word for the state of a version on all its links together, or None if it is not replicated."""
    if version.replicas is None:
        return None
    if version.origin.source:
        return "REPLICA"
    states = {
        one.state for one in version.replicas.deliveries if one.link in bucket.replication or one.state == "completed"
    }
    return next((state.upper() for state in ("failed", "pending", "completed") if state in states), None)
