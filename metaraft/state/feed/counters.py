"""The interface through which the change feed commands use the state machine."""

from typing import Protocol

from metaraft.protocol.envelope import Envelope
from metaraft.protocol.model import Bucket
from metaraft.rows.feeds import FeedCache
from metaraft.rows.schema import Rows, State


class Counters(Protocol):
    """The subset of `metaraft.state.counters.Counters` that the change feed commands use."""

    rows: Rows
    state: State
    feeds: FeedCache
    envelope: Envelope

    def next_revision(self, space: int) -> int: ...

    def revision(self, space: int) -> int: ...

    def bump_access_revision(self) -> None: ...

    def bucket(self, name: str) -> Bucket | None: ...

    def put_bucket(self, bucket: Bucket) -> None: ...
