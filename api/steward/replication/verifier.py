"""Compares a bucket with its replication target: first each version with its replica, then the target's keys with the
bucket.

A verification takes at least one request per version. Each step handles one page, and commits the differences that it
found together with the next position. A version that changes during its comparison is not reported, because that change
is already in the replication backlog.
"""

import hashlib
import re
from collections.abc import Awaitable, Callable
from email.message import Message
from typing import NamedTuple
from urllib.parse import unquote_plus

import trio

from api.client.s3 import S3Client, s3_path
from api.core.operations.replication.configuration import decode, encode
from api.runtime.http.ranges import Span
from api.runtime.http.version_ids import version_id_of
from api.runtime.workers.throttle import BandwidthLimiter
from api.steward.replication.comparison import find_replica_differences
from api.steward.replication.feature_trials import check_object_key_supported
from api.steward.replication.replica import Replica, version_id_from_headers
from api.steward.replication.source import SourceCluster
from api.steward.replication.target import RemoteTarget
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.limits import GIB, KEY_BYTES_MAX, KIB
from cluster.tasks import open_unwrapping_nursery
from metaraft.protocol.commands.replication import RecordVerificationStep, ReplicaRepair
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.queries.objects import ListedVersion, ListVersions
from metaraft.protocol.queries.replication import GetReplication, ListBacklog
from metaraft.protocol.replication import (
    Difference,
    DifferenceKind,
    Link,
    ReplicationRoute,
    Verification,
    VerificationCursor,
    matching_replication_rule,
)
from trilith._protocol.content_check import CHECK_CONTENT, UNREADABLE

STEP_ITEMS_MAX = 100
"""The number of versions or keys that one verification step handles."""

STEP_READ_BYTES_MAX = GIB
"""The amount of content after which a verification step finishes early, so that little is repeated after a steward
failover."""

PARALLEL_COMPARISONS_MAX = 8
"""The number of versions that are compared concurrently. The target's other connections stay free for the backlog."""

_ATTEMPTS = 3
_DETAIL_CHARACTERS_MAX = 300
_TOKEN_CHARACTERS_MAX = 8 * KIB
_MD5 = re.compile(r"[0-9a-f]{32}")


class _ReplicaDifference(NamedTuple):
    """A difference between a version and its replica. `replica_id` is set if the replica needs only its tags or lock
    updated."""

    kind: DifferenceKind
    detail: str = ""
    replica_id: str = ""


class Verifier:
    """Runs the verification of a replication link. `probe` returns whether the target is usable."""

    def __init__(
        self, cluster: SourceCluster, remote: RemoteTarget, link: Link, probe: Callable[[], Awaitable[bool]]
    ) -> None:
        self._cluster, self._remote, self._link, self._probe = cluster, remote, link, probe
        self._routes: tuple[ReplicationRoute, ...] = ()
        # Use the replication rules as configured, ignoring whether their author had the permissions for them.
        self._requested_routes: tuple[ReplicationRoute, ...] = ()
        self._limiter, self._pace = trio.Semaphore(PARALLEL_COMPARISONS_MAX), BandwidthLimiter()

    async def run(self) -> None:
        """Run steps until the verification finishes or has to wait. Raises the errors of the metadata client and the
        target."""
        while True:
            found = await self._cluster.meta.read(GetReplication(self._link.bucket))
            link, since_ms = next((one for one in found.links if one[0].link_id == self._link.link_id), (None, None))
            if link is None or found.rules is None or (job := link.verification) is None or job.position is None:
                return
            has_older = since_ms is not None and since_ms <= job.date_ms and not link.failed
            if link.scan is not None or (has_older and job.position == VerificationCursor()):
                return
            self._link, self._routes, self._requested_routes = (
                link,
                found.rules.routes,
                encode(decode(found.rules)).routes,
            )
            step = await (self._verify_source_page if job.position.side == "source" else self._verify_target_page)(
                job, job.position
            )
            # Probe the target to rule out a missing bucket, which looks like missing keys.
            if step.differences and not await self._probe():
                return
            await self._cluster.meta.commit(step)

    # ---- checking the source's versions

    async def _verify_source_page(self, job: Verification, position: VerificationCursor) -> RecordVerificationStep:
        query = ListVersions(
            self._link.bucket, after_key=position.after, after_revision=position.revision, limit=STEP_ITEMS_MAX
        )
        page = await self._cluster.meta.read(query)
        following = (
            VerificationCursor("target") if page.next_after is None else VerificationCursor("source", *page.next_after)
        )
        results: list[tuple[ListedVersion, _ReplicaDifference | None]] = []
        size = 0
        async with open_unwrapping_nursery() as nursery:
            for one in page.versions:
                nursery.start_soon(self._check_version, job, one, results)
                if job.reads and (size := size + one.size) > STEP_READ_BYTES_MAX:
                    following = VerificationCursor("source", one.key, one.revision)
                    break
        results.sort(key=lambda result: (result[0].key, result[0].revision))
        found = [(one, finding) for one, finding in results if finding is not None]
        repairable = (
            ("missing", "differs", "not_deleted", *(("newer",) if job.overwrites else ())) if job.repairs else ()
        )
        return RecordVerificationStep(
            self._link.link_id,
            job.turn,
            following,
            checked=len(results),
            checked_bytes=sum(one.size for one, _ in results),
            differences=tuple(
                Difference(kind, one.key, version_id_of(one), detail[:_DETAIL_CHARACTERS_MAX])
                for one, (kind, detail, _) in found
            ),
            repairs=tuple(
                ReplicaRepair(one.key, one.revision, replica_id)
                for one, (kind, _, replica_id) in found
                if kind in repairable
            ),
            unsendable=self._link.unsendable,
            epoch=self._cluster.epoch,
        )

    async def _check_version(
        self, job: Verification, one: ListedVersion, results: list[tuple[ListedVersion, _ReplicaDifference | None]]
    ) -> None:
        """Compare one version with its replica and append the result, if the rules say that the target should have
        it."""
        async with self._limiter, self._remote.slots:
            found = await self._cluster.find_version(
                self._link.bucket, one.key, VersionSelector(None if one.null else one.revision)
            )
            if found is None:
                return
            replica = Replica(self._cluster, self._remote, self._link.link_id, one.key, found)
            if self._should_be_replicated(replica):
                finding = await self._difference_for_unsent_version(replica) or await self._compare_with_retries(
                    replica, reads=job.reads
                )
                results.append((one, finding if finding is not None and await replica.is_source_unchanged() else None))

    def _should_be_replicated(self, replica: Replica) -> bool:
        version = replica.found.version
        route = matching_replication_rule(self._requested_routes, self._link.target, replica.key, version.tags)
        if route is None or (version.encryption_mode == "kms" and not route.kms):
            return False
        if version.delivery_on_link(self._link.link_id) is not None:
            return True
        return route.existing and (not replica.is_marker or (route.markers and bool(version.origin.source)))

    async def _difference_for_unsent_version(self, replica: Replica) -> _ReplicaDifference | None:
        """Return the difference to report for a version that is excluded from replication or still in the backlog,
        otherwise None."""
        version, link = replica.found.version, self._link
        route = matching_replication_rule(self._routes, link.target, replica.key, version.tags)
        if version.encryption_mode == "customer":
            return _ReplicaDifference("left_out", "SSE-C")
        if version.encryption_mode == "kms" and route is not None and not route.kms and not replica.delivery.version_id:
            return _ReplicaDifference("left_out", "SSE-KMS")
        if replica.delivery.state in ("pending", "failed"):
            page = (await self._cluster.meta.read(ListBacklog(link.link_id, replica.key, 1, epoch=0))).waiting
            if page and page[0].key == replica.key and version.delivery_on_link(link.link_id) is not None:
                is_held = page[0].error.partition(":")[0] == "NewerReplica"  # the stored error starts with its code
                return _ReplicaDifference("newer") if is_held else _ReplicaDifference("waiting", page[0].error)
        return None

    async def _compare_with_retries(self, replica: Replica, *, reads: bool) -> _ReplicaDifference | None:
        attempts = 0
        while True:
            try:
                return await self._compare_version_with_replica(replica, reads=reads)
            except TrilithError as error:
                if isinstance(error, Refused) or (attempts := attempts + 1) == _ATTEMPTS:
                    return _ReplicaDifference("unreadable", f"{error.code}: {error.message}")
                if not await self._probe():
                    raise Refused("LinkChanged", "the target cannot be used") from error
            await trio.sleep(attempts * self._cluster.timings.reconnect_s)

    async def _compare_version_with_replica(self, replica: Replica, *, reads: bool) -> _ReplicaDifference | None:
        await check_object_key_supported(self._remote, replica.key)
        finding = await (self._compare_current_version if replica.found.current else self._compare_noncurrent_version)(
            replica, reads
        )
        if (
            finding is not None
            and not finding.replica_id
            and await replica.target_has_newer_object(await replica.head())
        ):
            return _ReplicaDifference("newer")  # a repair would hide or destroy the target's newer object
        return finding

    async def _compare_current_version(self, replica: Replica, reads: bool) -> _ReplicaDifference | None:
        replica_headers = await replica.head(headers=CHECK_CONTENT)
        if replica.is_marker:
            return None if replica_headers is None else _ReplicaDifference("not_deleted")
        if replica_headers is None:
            return _ReplicaDifference("missing")
        if not replica.matches_target_object(replica_headers):
            return _ReplicaDifference("differs", "a different object is current at the target")
        return await self._compare_with_replica_headers(replica, replica_headers, reads)

    async def _compare_noncurrent_version(self, replica: Replica, reads: bool) -> _ReplicaDifference | None:
        if replica.is_marker:  # a noncurrent delete marker has no effect
            return None
        if (replica_headers := await replica.find(CHECK_CONTENT)) is not None:
            return await self._compare_with_replica_headers(replica, replica_headers, reads)
        if not await replica.is_retained_by_target():
            return None
        if (
            not replica.delivery.version_id
            and (replica_headers := await replica.search_versions(CHECK_CONTENT)) is not None
        ):
            return await self._compare_with_replica_headers(replica, replica_headers, reads)
        return _ReplicaDifference("missing")

    async def _compare_with_replica_headers(
        self, replica: Replica, replica_headers: Message, reads: bool
    ) -> _ReplicaDifference | None:
        version, version_id = replica.found.version, version_id_from_headers(replica_headers)
        names: list[str] = [
            *await find_replica_differences(self._remote, replica.key, version, version_id, replica_headers)
        ]
        etag = replica_headers.get("etag", "").strip('"')
        is_plain = version.encryption is None and "x-amz-server-side-encryption" not in replica_headers
        is_comparable = is_plain and not version.has_given_etag
        has_other_md5 = is_comparable and etag != version.etag and all(map(_MD5.fullmatch, (etag, version.etag)))
        if (
            has_other_md5
            or UNREADABLE in replica_headers
            or (reads and not await self._content_matches(replica, version_id))
        ):
            names.append("content")
        return (
            _ReplicaDifference("differs", ", ".join(names), version_id if {*names} <= {"tags", "lock"} else "")
            if names
            else None
        )

    async def _content_matches(self, replica: Replica, version_id: str) -> bool:
        def digest_replica(client: S3Client) -> bytes:
            digest = hashlib.sha256()
            for piece in client.call("GET", replica.path, query=self._remote.version_query(version_id)).iter_pieces():
                digest.update(piece)
            return digest.digest()

        reads, new_call, size = self._cluster.reads, self._cluster.new_call, replica.found.version.size
        if rate := self._remote.target.bytes_per_s:
            await self._pace.wait(size, rate)
        unlocked = await reads.decrypt_object_key(replica.found, replica.key, None, new_call())
        here = await reads.compute_range_digests(unlocked.found, Span(0, size), ("SHA256",), new_call(), unlocked.key)
        return here.values["SHA256"] == await self._remote.run(digest_replica)

    # ---- checking the target's keys

    async def _verify_target_page(self, job: Verification, position: VerificationCursor) -> RecordVerificationStep:
        link = self._link
        try:
            keys, token = await self._remote.run(
                lambda client: _list_target_keys(client, self._remote.target.bucket, position.after)
            )
        except TrilithError as error:
            if not isinstance(error, Refused) and error.code != "BadAnswer":
                raise
            failure = Difference(
                "unreadable", "", "", f"cannot list the target's bucket: {error.message}"[:_DETAIL_CHARACTERS_MAX]
            )
            return RecordVerificationStep(
                link.link_id, job.turn, None, differences=(failure,), epoch=self._cluster.epoch
            )
        prefixes = tuple(route.prefix for route in self._routes if route.target == link.target)
        extra = [
            Difference("extra", key)
            for key in keys
            if key.startswith(prefixes) and await self._cluster.find_version(link.bucket, key) is None
        ]
        following = VerificationCursor("target", token) if token else None
        return RecordVerificationStep(
            link.link_id, job.turn, following, differences=tuple(extra), epoch=self._cluster.epoch
        )


def _list_target_keys(client: S3Client, bucket: str, token: str) -> tuple[list[str], str]:
    """Return one page of the target's keys, and the continuation token, which is empty on the last page."""
    query = {"list-type": "2", "max-keys": str(STEP_ITEMS_MAX), "encoding-type": "url"}
    page = client.get_xml(s3_path(bucket), query | ({"continuation-token": token} if token else {}))
    keys = [node.text for one in page.all("Contents") if (node := one.find("Key")) is not None]
    if page.value("EncodingType") == "url":
        keys = [*map(unquote_plus, keys)]
    is_last, following = page.value("IsTruncated") != "true", page.value("NextContinuationToken") or ""
    if len(keys) > STEP_ITEMS_MAX or not (
        is_last or (following != token and 0 < len(following) <= _TOKEN_CHARACTERS_MAX)
    ):
        raise Unavailable("BadAnswer", "a page of the target's listing is too long, or has no valid continuation token")
    return [key[:KEY_BYTES_MAX] for key in keys], "" if is_last else following
