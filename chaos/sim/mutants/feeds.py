"""Mutants of change feeds and their consumers (see `chaos.sim.mutants`). The feed simulator must find them."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from api.core.feed.window import DeliveryWindow
from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_feeds import simulate
from metaraft.state import objects, versions
from metaraft.state.feed import trimming

_feed_mutant = partial(mutant, source="feeds: no change is lost", simulator=simulate)


@_feed_mutant("removal not recorded", versions, "record_version_removed")
def _(*_: Any) -> None:
    """a version is deleted without recording a change in the feed"""


@_feed_mutant("new tags not recorded", objects, "record_version_changed")
def _(*_: Any) -> None:
    """the tags or the lock of a version change without recording a change in the feed"""


@_feed_mutant("cursor passes a failing key", DeliveryWindow, "cursor")
def _(original: Any, self: Any) -> int:
    """the stored cursor points at the last change that was read, so the next steward skips an undelivered change"""
    return max(original.fget(self), self._last.revision if self._last else 0)


@_feed_mutant("failed change goes last", DeliveryWindow, "fail")
def _(original: Any, self: Any, change: Any, now: float) -> None:
    """a change whose delivery failed is retried after the later changes of its key"""
    original(self, change, now)
    self._keys[change.key].rotate(-1)


@_feed_mutant("silent gap", trimming, "with_new_delivery_generation")
def _(original: Any, subscription: Any, generation: int) -> Any:
    """the feed's size limit moves a cursor forward, and the target is not told about the gap"""
    return original(replace(subscription, gap=None), generation)


@_feed_mutant("trims what is undelivered", trimming, "_lowest_cursor")
def _(original: Any, _subscriptions: Any) -> Any:
    """changes are trimmed from the feed although a blocking target still needs them"""
    return original([])
