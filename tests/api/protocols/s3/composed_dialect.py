"""The dialect as the process composes it, over real chunk daemons and the real state machine.

Only authentication is replaced: the test chooses the caller. Forms are signed. The headers that handlers read are
recorded.
"""

from collections import defaultdict
from collections.abc import AsyncGenerator, ItemsView, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from copy import replace
from pathlib import Path
from unittest.mock import patch

import trio

from api.core.access.authorizer import Authorizer
from api.core.access.keyring import Keyring
from api.core.events.notifications.buckets import BucketNotifications
from api.core.operations.names import is_possible_bucket_name
from api.core.operations.permissions.accounts import Accounts
from api.core.operations.permissions.bucket_access import BucketAccess
from api.protocols.s3.composition import build_s3_components
from api.protocols.s3.dialect import S3Dialect
from api.protocols.s3.protocol.long_responses import SlowOperationResponder
from api.protocols.s3.protocol.request import Handler, S3Request
from api.runtime.http.messages import Response
from cluster.errors import Refused
from cluster.identity import Credentials
from cluster.limits import Limits
from cluster.sealing import Sealer
from metaraft.protocol.commands.targets import SetTarget
from metaraft.protocol.targets import Target
from tests.api.local_metadata import LaggingMetadata
from tests.api.local_operations import LocalOperations, running_operations
from tests.api.protocols.s3.example_requests import LIMITS, Example, configure, prepare
from tests.api.protocols.s3.local_dialect import LocalDialect
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, SECRET
from tests.http_response import HttpResponse


class Composed(LocalDialect):
    """A caller of the dialect. `read` has the names of the headers that handlers read, by operation."""

    def __init__(self, do: LocalOperations, limits: Limits, answers: SlowOperationResponder) -> None:
        super().__init__(do, limits, answers)
        self.read: dict[str, set[str]] = defaultdict(set)
        self._limits, self._is_successor_responding = limits, answers
        self.words: dict[str, str] = {}
        keyring = Keyring(do.meta, Sealer(CLUSTER_KEY), Credentials(ACCESS, SECRET), trio.current_time)
        access = BucketAccess(
            do.do.buckets, Authorizer(do.meta, keyring, is_possible_bucket_name), Accounts(do.meta, keyring.root)
        )
        parts = build_s3_components(
            do.disks.config,
            "host-1",
            do.do,
            keyring,
            access,
            BucketNotifications(do.meta, Sealer(CLUSTER_KEY)),
            answers,
        )
        handlers = {name: self._recording(handler) for name, handler in parts.handlers.items()}
        self.dialect = S3Dialect(replace(parts, authentication=self._authentication, handlers=handlers))

    def another_process(self) -> Composed:
        """The dialect of an additional API process of the cluster. It learns of changes only from its own reads."""
        meta = LaggingMetadata()
        meta.state = self.do.meta.state
        return Composed(LocalOperations(self.do.disks, meta), self._limits, self._is_successor_responding)

    def _recording(self, handler: Handler) -> Handler:
        async def recording(exchange: S3Request) -> Response:
            headers = _RecordedHeaders(exchange.headers, self.read[exchange.operation.name])
            return await handler(replace(exchange, request=replace(exchange.request, headers=headers)))

        return recording

    async def prepare(self) -> None:
        """Create everything that `tests.api.protocols.s3.example_requests` needs, or what is missing of it."""
        self.words = await prepare(self)
        with suppress(Refused):  # it exists already
            await self.do.meta.commit(
                SetTarget(Target("far", "s3", "", accounts=("*",))), deadline=trio.current_time() + 60
            )
        await configure(self)

    async def ask(self, ask: Example) -> HttpResponse:
        """Send a request with its placeholders replaced."""
        ask = ask.filled(self.words)
        return await self.call(ask.method, ask.target, ask.body, ask.headers, length=ask.length)


class _RecordedHeaders(Mapping[str, str]):
    """Headers that record the names that are read one by one. Iteration is not recorded: it looks for a prefix."""

    def __init__(self, headers: Mapping[str, str], read: set[str]) -> None:
        self._headers = headers
        self._read = read

    def __getitem__(self, name: str) -> str:
        self._read.add(name)
        return self._headers[name]

    def __contains__(self, name: object) -> bool:
        self._read.add(str(name))
        return name in self._headers

    def __iter__(self) -> Iterator[str]:
        return iter(self._headers)

    def __len__(self) -> int:
        return len(self._headers)

    def items(self) -> ItemsView[str, str]:
        """All headers, without recording their names."""
        return self._headers.items()


@asynccontextmanager
async def composed(
    root: Path, *, limits: Limits = LIMITS, is_empty: bool = False, most_s: float = 60
) -> AsyncGenerator[Composed]:
    """The dialect over three daemons in a folder, with an empty bucket or with everything that
    `tests.api.protocols.s3.example_requests` needs."""
    with patch("api.core.operations.buckets.CACHE_S", 0.0):  # each change of a default encryption waits for this long
        async with running_operations(root, limits=limits, most_s=most_s) as do, trio.open_nursery() as nursery:
            answers = SlowOperationResponder("host-1")
            await nursery.start(answers.run)
            s3 = Composed(do, limits, answers)
            if not is_empty:
                await s3.prepare()
            yield s3
            nursery.cancel_scope.cancel()
