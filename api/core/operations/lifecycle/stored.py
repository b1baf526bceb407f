"""Encodes, decodes and caches the lifecycle rules that the metadata stores, and lists the scans that are due."""

import msgspec

from api.core.operations.lifecycle.configuration import Configuration
from api.core.operations.lifecycle.scan import QueryRunner
from cluster.errors import UNDECODABLE, Corrupt, Refused
from cluster.limits import MIB
from cluster.memory import memory_budget
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.lifecycle import RULES_BYTES_MAX
from metaraft.protocol.queries.lifecycle import (
    GetLifecycle,
    LifecycleFound,
    LifecycleScansFound,
    LifecycleTotals,
    ListLifecycleScans,
)
lazy from api.core.operations.lifecycle.rules import Rules

CACHE_BYTES_MAX = 8 * MIB
"""The maximum total size of the encoded rules in one process's cache. Decoded rules take about ten times as much
memory."""


def encode(configuration: Configuration) -> bytes:
    """Encode a configuration for storage. Raises Refused (InvalidRequest) if it is too large."""
    encoded = msgspec.msgpack.encode(configuration)
    if len(encoded) > RULES_BYTES_MAX:
        message = (
            f"The rules take {len(encoded)} bytes, but the limit is {RULES_BYTES_MAX}; shorten their ids, "
            "prefixes and tags"
        )
        raise Refused("InvalidRequest", message, limit={"rules_bytes_max": RULES_BYTES_MAX})
    return encoded


def decode(found: LifecycleFound) -> Configuration | None:
    """Decode a bucket's lifecycle configuration, or return None if it has none. Raises Corrupt (UnreadableSetting) if
    decoding fails."""
    try:
        return None if found.rules is None else msgspec.msgpack.decode(found.rules, type=Configuration)
    except UNDECODABLE as error:
        message = f"the lifecycle rules of bucket {found.bucket.name!r} are unreadable"
        raise Corrupt("UnreadableSetting", message) from error


class RulesCache:
    """A cache of lifecycle rules, keyed by the revision at which they were set, so an entry is never stale. `day_s` is
    the length of a day."""

    def __init__(self, day_s: float) -> None:
        self.day_ms = max(1, round(day_s * 1000))
        self._rules: dict[int, Rules] = {}
        self._bytes = 0

    async def get(self, read: QueryRunner, bucket: str, lifecycle: int) -> Rules | None:
        """Return the bucket's rules that were set at the revision `lifecycle`, or None if there are no rules or they
        have been replaced."""
        if lifecycle and lifecycle not in self._rules:
            found = await read(GetLifecycle(bucket))
            if (configuration := decode(found)) is not None:
                if self._bytes > memory_budget.bytes_for_budget_share(1 / 64, CACHE_BYTES_MAX, MIB):
                    self._rules, self._bytes = {}, 0
                self._rules[found.bucket.lifecycle] = Rules(configuration, self.day_ms)
                self._bytes += len(found.rules or b"")
        return self._rules.get(lifecycle)


async def list_due_lifecycle_scans(meta: MetaCalls, day_ms: int) -> LifecycleScansFound:
    """Return the lifecycle scans that are due, with all pages of `ListLifecycleScans` joined into one. Raises
    Unavailable."""
    pages = await meta.all_pages(ListLifecycleScans(day_ms)) or [LifecycleScansFound((), 0, LifecycleTotals(), 0, None)]
    due = tuple(one for page in pages for one in page.due)
    return msgspec.structs.replace(pages[-1], due=due, buckets=sum(page.buckets for page in pages))
