"""The metadata in memory, for tests of its clients."""

from collections.abc import Awaitable, Callable, Mapping

import trio

from api.core.access.authorizer import Authorizer
from api.core.access.keyring import Keyring
from api.core.operations.buckets import Buckets
from api.core.operations.names import is_possible_bucket_name
from api.core.operations.permissions.accounts import Accounts
from api.core.operations.permissions.bucket_access import BucketAccess
from cluster.errors import Refused, Unavailable
from cluster.feature_level import LEVEL
from cluster.identity import Credentials
from cluster.sealing import Sealer
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.envelope import AuthorizedObjects
from metaraft.protocol.feed import ChangeOrigin
from metaraft.protocol.iam.changes import EVERY_SUBJECT, AccessChanges, Subjects
from metaraft.protocol.levels import required_feature_level
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.results import Failed, Result
from metaraft.protocol.retry import level_too_low_error
from metaraft.rows.lookups import access_changes, access_changes_since, access_revision
from tests.metaraft.metadata import Metadata

type Hook = Callable[[Command | Query], Awaitable[object]]


def authorizer_over(meta: AccessMetadata, root_key: str = "ROOTKEY") -> Authorizer:
    """An authorizer that has no cached rules yet."""
    keyring = Keyring(meta, Sealer(bytes(32)), Credentials(root_key, "secret"), trio.current_time)
    return Authorizer(meta, keyring, is_possible_bucket_name)


def access_over(meta: AccessMetadata, buckets: Buckets, root_key: str = "ROOTKEY") -> BucketAccess:
    """The rules of buckets, with an authorizer that has no cached ones yet."""
    return BucketAccess(buckets, authorizer_over(meta, root_key), Accounts(meta, root_key))


class FakeMetadata:
    """The real state machine over rows in memory, called like `metaraft.protocol.client.MetaClient`.

    `commits` and `queries` have all commands and queries. `before` is awaited when a call arrives, `after` when its
    result is known but not returned yet; each may raise an error. While `gone` is set there is no quorum. A query reads
    `rows_max` rows at most. State time (`state.now_ms`) moves only if the test moves it.
    """

    def __init__(self, *, rows_max: int = 10_000, level: int = LEVEL) -> None:
        self.state = Metadata(level)
        self.before: Hook | None = None
        self.after: Hook | None = None
        self.gone = False
        self.commits: list[Command] = []
        self.queries: list[Query] = []
        self._rows_max = rows_max

    @property
    def access_revision(self) -> int:
        """The access revision, as of now."""
        return access_revision(self.state.rows)

    @property
    def access_changes(self) -> AccessChanges:
        """The changes of access rules, as of now."""
        return access_changes(self.state.rows)

    @property
    def state_time_ms(self) -> int:
        """State time."""
        return self.state.now_ms

    async def commit(
        self,
        command: Command,
        *,
        deadline: float,
        key: bytes | None = None,
        trace_id: str = "",
        buckets: Mapping[str, int] | None = None,
        access_revision: int = 0,
        objects: AuthorizedObjects = (),
        access_subjects: Subjects = (EVERY_SUBJECT,),
        origin: ChangeOrigin | None = None,
    ) -> Result:
        """Apply a command at once."""
        await self._on_frame_arrival(command)
        self.commits.append(command)
        if self.state.machine.level < (level := required_feature_level(command)):
            raise level_too_low_error(level, "This")
        result = self.apply(
            command,
            key,
            buckets=buckets,
            access_revision=access_revision,
            objects=objects,
            access_subjects=access_subjects,
            origin=origin,
        )
        return await self._return(command, result)

    async def read(self, query: Query, *, deadline: float, trace_id: str = "") -> QueryResult:
        """Answer a query."""
        await self._on_frame_arrival(query)
        self.queries.append(query)
        return await self._return(query, self.run_query_with_reader(query))

    def apply(self, command: Command, key: bytes | None, **preconditions: object) -> Result:
        """The result of a command."""
        return self.state.do(command, key=key, **preconditions)

    def run_query_with_reader(self, query: Query) -> QueryResult:
        """The response to a query."""
        return self.state.ask(query, rows_max=self._rows_max)

    async def _on_frame_arrival(self, call: Command | Query) -> None:
        await trio.lowlevel.checkpoint()
        if self.before is not None:
            await self.before(call)
        if self.gone:
            raise Unavailable("NoQuorum", "no quorum: no leader answered before the deadline")

    async def _return[T](self, call: Command | Query, result: T) -> T:
        if self.after is not None:
            await self.after(call)
        if isinstance(result, Failed):
            raise (Refused if result.kind == "refused" else Unavailable)(
                result.code, result.message, detail=result.detail
            )
        return result


class LaggingMetadata(FakeMetadata):
    """Learns of changes of access rules only from its reads, as the real client does."""

    _known = AccessChanges()

    @property
    def access_revision(self) -> int:
        """The highest access revision that a read returned."""
        return self._known.revision

    @property
    def access_changes(self) -> AccessChanges:
        """The changes that reads returned."""
        return self._known

    def run_query_with_reader(self, query: Query) -> QueryResult:
        """The response to a query."""
        self._known = self._known.extended_to_revision(*access_changes_since(self.state.rows, self._known.revision))
        return super().run_query_with_reader(query)
