"""Works off the backlog of one link: keys in parallel, and the versions of each key in order.

After an error the target is probed. If it cannot be used, the whole link waits, and no version counts as failed.
Otherwise only that key is held back, and is retried with backoff.

A version is sent by rules and a target that were read after the version entered the backlog.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from api.replication.source import Cluster
from api.replication.target import Remote
from api.replication.transfer import Transfer
from api.workers.worker import note_error
from cluster.backoff import Backoff
from cluster.errors import Corrupt, Refused, TrilithError
from cluster.log import get_logger
from metaraft.protocol.commands.replication import NoteDelivery, NoteLinkError, RecheckKey
from metaraft.protocol.model import Which
from metaraft.protocol.queries.objects import GetObject
from metaraft.protocol.queries.replication import GetReplication, ListBacklog
from metaraft.protocol.queries.targets import GetTarget
from metaraft.protocol.replication import Delivery, Link, Route, Waiting, route_of

PROBE_S_MAX = 10.0
"""The longest backoff for a target that cannot be used (chosen)."""

RETRY_S_MAX = 60.0
"""The longest backoff for keys that have failed (chosen)."""

_RECHECK_S = 2.0
"""How long a steward that stops waits to report a request that may be late."""

_log = get_logger("steward")


class LinkSender:
    """Sends the backlog of a link. `open_remote` gives its target, and may raise a TrilithError."""

    def __init__(self, cluster: Cluster, link: Link, open_remote: Callable[[], Remote]) -> None:
        self._cluster = cluster
        self._link = link
        self._open_remote = open_remote
        self._error = link.error
        self._is_usable = False
        self._routes: tuple[Route, ...] = ()
        self._checked_turn = 0  # the routes and the target were read after a version with this turn
        self._busy: set[str] = set()
        self._retry_at, self._failed_passes = 0.0, 0

    async def run(self, wait_for_work: Callable[[], Awaitable[None]]) -> None:
        """Pass over the backlog whenever `wait_for_work` returns, until cancelled."""
        failures = 0
        async with trio.open_nursery() as nursery:
            while True:
                await wait_for_work()
                try:
                    if self._is_usable or await self._probe():
                        await self._pass(nursery)
                        failures = 0
                        continue
                except TrilithError as error:
                    self._log_failure(error)
                failures += 1
                await trio.sleep(Backoff(self._cluster.timings.reconnect_s, PROBE_S_MAX).after(failures))

    async def _probe(self) -> bool:
        """Whether the target can be used. Records each change of the reason why not."""
        try:
            await self._open_remote().probe()
            error = ""
        except TrilithError as failure:
            error = failure.message
        self._is_usable &= not error
        if error != self._error:
            await self._cluster.meta.commit(NoteLinkError(self._link.link_id, error, self._cluster.epoch))
            self._error = error
            _log.info("replication_target", bucket=self._link.bucket, target=self._link.target, error=error)
        self._is_usable = not error
        return self._is_usable

    async def _pass(self, nursery: trio.Nursery) -> None:
        """Start a task for each key that has none. A pass does not wait for them, so a large object delays no other."""
        remote, start, has_errors = self._open_remote(), "", False
        retries = trio.current_time() >= self._retry_at
        while self._is_usable:
            began = trio.current_time()
            page = (await self._cluster.meta.read(ListBacklog(self._link.link_id, start))).waiting
            if not page:
                break
            await self._read_settings(remote, max(self._checked_turn, *(waiting.turn for waiting in page)))
            await trio.sleep(trio.current_time() - began)  # a backlog of failed keys must not occupy the leader
            for waiting in page:
                has_errors |= bool(waiting.error)
                if waiting.key not in self._busy and (retries or not waiting.error):
                    await nursery.start(self._send_key, remote, waiting.key)
            start = page[-1].key + "\x01"
        if retries or not has_errors:
            self._failed_passes = self._failed_passes + 1 if has_errors else 0
            backoff = Backoff(self._cluster.timings.reconnect_s, RETRY_S_MAX)
            self._retry_at = trio.current_time() + backoff.after(self._failed_passes)

    async def _read_settings(self, remote: Remote, turn: int) -> None:
        """Read the routes and check the target, for the versions up to a `turn` that the backlog has shown.

        Raises Refused (LinkChanged) if `remote` is outdated. The steward replaces this sender at its next poll.
        """
        rules = (await self._cluster.meta.read(GetReplication(self._link.bucket))).rules
        if (await self._cluster.meta.read(GetTarget(self._link.target))).targets != (remote.target,):
            raise Refused("LinkChanged", f"the target {self._link.target!r} has been changed")
        if turn >= self._checked_turn:  # another key's task may have read newer routes meanwhile
            self._checked_turn, self._routes = turn, () if rules is None else rules.routes

    async def _send_key(self, remote: Remote, key: str, *, task_status: trio.TaskStatus[None]) -> None:
        async with remote.slots:
            self._busy.add(key)
            task_status.started()
            try:
                while self._is_usable:
                    page = (await self._cluster.meta.read(ListBacklog(self._link.link_id, key, 1))).waiting
                    if not page or page[0].key != key or not await self._send(remote, page[0]):
                        break
            except TrilithError as error:
                self._log_failure(error)
            finally:
                self._busy.remove(key)

    async def _send(self, remote: Remote, waiting: Waiting) -> bool:
        """Send a version and record the result. Returns whether the key's next version may follow."""
        cluster, link, key = self._cluster, self._link, waiting.key
        if waiting.turn > self._checked_turn:
            await self._read_settings(remote, waiting.turn)
        found = await cluster.meta.read(
            GetObject(link.bucket, key, which=Which(None if waiting.null else waiting.revision))
        )
        delivery = None if found.version.replicas is None else found.version.replicas.on(link.link_id)
        if delivery is None:  # the bucket has just been created again, or has other rules
            return False
        note = partial(self._note, waiting)
        route = route_of(self._routes, link.target, key, found.version.tags) or Route(link.target)
        transfer = Transfer(
            remote,
            cluster.reads,
            cluster.new_call,
            note,
            cluster_id=cluster.cluster_id,
            key=key,
            found=found,
            route=route,
            delivery=delivery,
        )
        try:
            try:
                result = await transfer.run()
            except TrilithError as error:
                if error.code == "StaleSteward":
                    raise
                await self._note_failure(waiting, transfer.delivery, error)
                return False
            await note(result)
        except BaseException:
            if transfer.has_written and not remote.is_trilith:
                await self._recheck(key)
            raise
        return True

    async def _note(self, waiting: Waiting, delivery: Delivery, error: str = "") -> None:
        command = NoteDelivery(waiting.key, waiting.revision, waiting.turn, delivery, error, self._cluster.epoch)
        await self._cluster.meta.commit(command)

    async def _note_failure(self, waiting: Waiting, delivery: Delivery, error: TrilithError) -> None:
        """Only an error that a retry is unlikely to cure makes a version FAILED."""
        if await self._probe():
            state = "failed" if isinstance(error, Refused | Corrupt) else "pending"
            await self._note(waiting, replace(delivery, state=state), f"{error.code}: {error.message}")

    async def _recheck(self, key: str) -> None:
        """Another steward may have sent newer versions before this one's request arrived, and not every store refuses
        such a request. The next steward then sends the newest version again."""
        with trio.move_on_after(_RECHECK_S, shield=True), suppress(TrilithError):
            await self._cluster.meta.commit(RecheckKey(self._link.link_id, key))

    def _log_failure(self, error: TrilithError) -> None:
        if error.code not in ("NoSuchVersion", "NoSuchBucket", "NoSuchTarget", "LinkChanged"):  # deleted or changed
            _log.warning("replication_interrupted", bucket=self._link.bucket, code=error.code, reason=error.message)
            note_error(error, f"bucket {self._link.bucket}")
