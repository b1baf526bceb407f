"""Finds the replica of a version at a target, and determines how the target's current object relates to that version.

A replica carries the origin of its version: as a header in another Trilith, and as user metadata in any other store.
The origin identifies the cluster in which the version was written, so it stays the same after the cluster is restored
from a backup.
"""

from email.message import Message
from email.utils import mktime_tz, parsedate_tz
from operator import methodcaller
from urllib.parse import unquote_plus

from blake3 import blake3
from msgspec.structs import replace

from api.client.s3 import s3_path
from api.protocols.s3.formats.originals import REVISION
from api.protocols.s3.formats.replication import REPLICA, maybe_parse_version_origin
from api.runtime.http.version_ids import NULL_VERSION_ID, version_id_of
from api.steward.replication.description import ORIGIN_METADATA_HEADER, origin_header_fits
from api.steward.replication.feature_trials import is_name_unusable, other_unicode_forms
from api.steward.replication.source import SourceCluster
from api.steward.replication.target import RemoteTarget
from cluster.errors import Refused
from metaraft.protocol.model import DeleteMarker, VersionSelector
from metaraft.protocol.originals import revision_from_version_id
from metaraft.protocol.queries.objects import ListVersions, ObjectFound
from metaraft.protocol.replication import Delivery, VersionOrigin
from trilith._client.http import http_status_of

_PAGES_MAX = 100
"""The maximum number of listing pages of one key's versions that are searched for a replica."""

_IDENTIFYING_HEADERS = (ORIGIN_METADATA_HEADER, "etag", "last-modified")

_CLOCK_TOLERANCE_MS = 2000
"""The tolerance for a Last-Modified date from another site, which has a resolution of one second and a different
clock."""


class Replica:
    """The replica that the version `found` of `key` has, or should have, at the target of a link.

    The methods raise the errors of the target and of the metadata client.
    """

    def __init__(self, cluster: SourceCluster, remote: RemoteTarget, link: int, key: str, found: ObjectFound) -> None:
        self.key, self.found = key, found
        self.delivery = found.version.delivery_on_link(link) or Delivery(link)
        self.path = s3_path(remote.target.bucket, key)
        self.is_marker = isinstance(found.version.body, DeleteMarker)
        self._origin_header = REPLICA if remote.is_trilith else ORIGIN_METADATA_HEADER
        self.was_restored = bool(cluster.ancestors)
        self._cluster, self._remote = cluster, remote
        own = self.delivery.origin or replace(found.version.origin, revision=found.version.revision)
        writer = cluster.cluster_id_at(own.revision)
        self._is_from_backup = writer != cluster.cluster_id
        self._may_have_original = bool(own.source) and remote.is_trilith
        self.origin = (
            found.version.origin if self._may_have_original else replace(own, source=self._source_id(writer, key))
        )

    async def head(self, version_id: str = "", headers: dict[str, str] | None = None) -> Message | None:
        """Return the headers of a version at the target (by default the current version), or None if it does not
        exist."""
        return await self._head(self._remote.version_query(version_id), headers)

    async def _head(self, query: dict[str, str], headers: dict[str, str] | None = None) -> Message | None:
        try:
            return await self._remote.request("HEAD", self.path, query, headers)
        except Refused as error:
            if http_status_of(error) in ("404", "405") or (
                http_status_of(error) == "400" and query.get("versionId", NULL_VERSION_ID) != NULL_VERSION_ID
            ):  # the version id is from a different object store
                return None
            raise

    async def find(self, headers: dict[str, str] | None = None) -> Message | None:
        """Return the headers of the replica at the target, or None. If the replica's version id is unknown, the replica
        is found only while it is the current version of its key."""
        known = self.delivery.version_id
        if not known and (target_headers := await self.head_original_at_target(headers)) is not None:
            return target_headers
        if not known and self._remote.is_trilith:
            known = version_id_of(self.found.version)
        for version_id in (known, "") if self._remote.version_query(known) else ("",):
            if (target_headers := await self.head(version_id, headers)) is not None and self.matches_target_object(
                target_headers
            ):
                return target_headers
        return None

    async def search_versions(self, headers: dict[str, str] | None = None) -> Message | None:
        """Search all versions of the key at the target for the replica, and return its headers or None.

        Raises Refused (TooManyVersions) if the listing is too long.
        """
        version, bucket = self.found.version, s3_path(self._remote.target.bucket)
        query = {"versions": "", "prefix": self.key, "encoding-type": "url"}
        for _ in range(_PAGES_MAX):
            page = await self._remote.run(methodcaller("get_xml", bucket, query))
            decode = unquote_plus if page.value("EncodingType") == "url" else str
            own = [one for one in page.all("Version") if (key := one.find("Key")) and decode(key.text) == self.key]
            for one in sorted(own, key=lambda one: one.value("ETag") != f'"{version.etag}"'):
                has_size = one.value("Size") == str(version.size)
                if (
                    has_size
                    and (target_headers := await self.head(one.value("VersionId") or NULL_VERSION_ID, headers))
                    and self.matches_target_object(target_headers)
                ):
                    return target_headers
            marker = page.find("NextKeyMarker")
            last = max((decode(key.text) for one in page.all("Version") if (key := one.find("Key"))), default=self.key)
            if page.value("IsTruncated") != "true" or marker is None or last != self.key:
                return None
            query |= {"key-marker": decode(marker.text), "version-id-marker": page.value("NextVersionIdMarker") or ""}
        raise Refused("TooManyVersions", f"the target lists over {_PAGES_MAX} pages of versions for this key")

    async def head_original_at_target(self, headers: dict[str, str] | None = None) -> Message | None:
        """Return the headers of the original at the target, if this version was itself replicated from there. Otherwise
        None."""
        if not self._may_have_original:
            return None
        target_headers = await self.head(f"{self.origin.revision:016x}", (headers or {}) | {REVISION: "true"})
        return target_headers if target_headers is not None and self.matches_target_object(target_headers) else None

    def identifies_this_source_version(self, target_headers: Message) -> bool:
        """Return whether an object at the target carries this version's `VersionOrigin`, the header that identifies the
        source version of a replica.

        The field `source` of that value is ignored, because old replicas may have another one: a restore once changed
        it.
        """
        origin = self._parse_origin_header(target_headers)
        return origin is not None and replace(origin, source=self.origin.source) == self.origin

    def matches_target_object(self, target_headers: Message) -> bool:
        """Return whether an object at the target is this version's replica, or the original that this version was
        copied from."""
        if self.identifies_this_source_version(target_headers):
            return True
        version, version_id = self.found.version, version_id_from_headers(target_headers)
        has_size = target_headers.get("content-length") == str(version.size)
        has_etag = target_headers.get("etag") == f'"{version.etag}"'
        has_date = _last_modified_ms(target_headers) // 1000 == version.created_ms // 1000
        if self._remote.is_trilith and version_id == version_id_of(version) and has_size and has_etag and has_date:
            return True  # also covers a version that both sites have imported
        if self._may_have_original:
            has_own_etag = (
                _revision_from_headers(target_headers) == self.origin.revision and version.encryption is not None
            )
            return has_size and (has_etag or has_own_etag) and _last_modified_ms(target_headers) <= self.origin.order_ms
        # The replica may lack the header that identifies its source version, if that header would have exceeded the
        # size limit of user metadata.
        lacks_origin = self._origin_header not in target_headers and not self._remote.is_trilith
        may_be_current = self.found.current and (has_etag or not origin_header_fits(version))
        if version_id == NULL_VERSION_ID:  # Garage returns a version id for a write, but not for a HEAD
            return lacks_origin and bool(self.delivery.version_id) and may_be_current
        return lacks_origin and version_id == self.delivery.version_id

    def is_superseded_by(self, target_headers: Message) -> bool:
        """Return whether an object at the target is the replica of a later version.

        For a version from a backup, later replicas from any source count, because several clusters may have been
        restored from that backup.
        """
        origin = self._parse_origin_header(target_headers)
        is_comparable = origin is not None and (self._is_from_backup or origin.source == self.origin.source)
        return origin is not None and is_comparable and origin.is_newer_than(self.origin)

    async def would_destroy_only_copy(self, current: Message) -> bool:
        """Return whether a write would destroy an object at the target that this cluster does not have.

        Such an object was written by a client there, by another source, or by this cluster after the backup from which
        it was restored.
        """
        if self.delivery.purpose == "overwrite" or self._is_own_replica(current):
            return False
        if await self._remote.is_versioning_enabled(default=False):
            return False
        here = await self._cluster.meta.read(ListVersions(self.found.bucket.name, self.key))
        there = self.key, current.get("etag", "").strip('"'), current.get("content-length")
        return all((one.key, one.etag, str(one.size)) != there for one in here.versions)

    async def would_destroy_hidden_copy(self, current: Message | None) -> bool:
        """Like `would_destroy_only_copy`, for a version `null` at a Trilith that is not the `current` object. A write
        replaces that version if the versioning is suspended."""
        is_null_current = current is not None and version_id_from_headers(current) == NULL_VERSION_ID
        if not self._remote.is_trilith or self._remote.needs_no_guard or is_null_current:
            return False
        hidden = await self._head({"versionId": NULL_VERSION_ID})
        return hidden is not None and await self.would_destroy_only_copy(hidden)

    async def etag_of_other_key(self, current: Message) -> str | None:
        """Return the ETag of another key that needs the target's `current` object as its replica, or None.

        That is only possible if the target treats the Unicode forms of a key as one name.
        """
        forms = [] if self._remote.is_trilith else other_unicode_forms(self.key)
        is_merged = False
        for key in forms:
            try:
                shown = await Replica(self._cluster, self._remote, self.delivery.link, key, self.found).head()
            except Refused as error:
                if not is_name_unusable(error):
                    raise
                continue
            if shown is None or any(shown[name] != current[name] for name in _IDENTIFYING_HEADERS):
                continue
            is_merged, found = True, await self._cluster.find_version(self.found.bucket.name, key)
            is_live = found is not None and not isinstance(found.version.body, DeleteMarker)
            if found is not None and is_live and found.version.delivery_on_link(self.delivery.link) is not None:
                return found.version.etag
        # The replica of a name that mixes both forms can only be recognized by its origin, which is not this key's.
        if is_merged and ORIGIN_METADATA_HEADER in current and not self._is_own_replica(current):
            return current.get("etag", "").strip('"')
        return None

    async def target_has_newer_object(self, current: Message | None) -> bool:
        """Return whether the target's current object is newer than all versions of the key here, or the only copy."""
        newest = None if current is None else await self.replica_of_newest_version()
        if current is None or newest is None or newest.matches_target_object(current):
            return False
        origin = self._parse_origin_header(current)
        is_clients = origin is None and self._remote.is_trilith and newest._may_be_newer_at_target(current)
        return (
            is_clients
            or (origin is not None and origin.is_newer_than(newest.origin))
            or await newest.would_destroy_only_copy(current)
        )

    async def replica_of_newest_version(self) -> Replica | None:
        """Return the Replica for the key's newest version in this cluster, or None if the key has no versions."""
        found = await self._cluster.find_version(self.found.bucket.name, self.key)
        return None if found is None else Replica(self._cluster, self._remote, self.delivery.link, self.key, found)

    async def is_retained_by_target(self) -> bool:
        """Return whether the target can be expected to have this replica. A target without versioning keeps only
        current versions."""
        return self.found.current or (
            (
                self.delivery.version_id != NULL_VERSION_ID
                or (self.found.version.null and self._remote.keeps_source_ids_and_dates)
            )
            and await self._remote.is_versioning_enabled(default=bool(self.delivery.version_id))
        )

    async def is_source_unchanged(self) -> bool:
        """Reread the version and return whether it is unchanged, in which case the target's responses still apply to
        it."""
        version = self.found.version
        again = await self._cluster.find_version(
            self.found.bucket.name, self.key, VersionSelector(None if version.null else version.revision)
        )
        return again is not None and (again.version, again.current) == (version, self.found.current)

    def _is_own_replica(self, target_headers: Message) -> bool:
        """Return whether an object at the target is the replica of a version that this cluster has had, under this key
        or another Unicode form of it."""
        if (origin := self._parse_origin_header(target_headers)) is None:
            return False
        ancestors = (one.cluster_id for one in self._cluster.ancestors if origin.revision <= one.revision)
        return any(
            origin.source == self._source_id(cluster_id, key)
            for cluster_id in (self._cluster.cluster_id, *ancestors)
            for key in (self.key, *other_unicode_forms(self.key))
        )

    def _may_be_newer_at_target(self, target_headers: Message) -> bool:
        """Return whether an object at the target that lacks the header identifying its source version may be newer than
        this version.

        If the dates are too close to tell, the revision of the original decides.
        """
        precedes_original = (
            self._may_have_original and 0 < _revision_from_headers(target_headers) < self.origin.revision
        )
        return (
            _last_modified_ms(target_headers) + (0 if precedes_original else _CLOCK_TOLERANCE_MS) > self.origin.order_ms
        )

    def _parse_origin_header(self, target_headers: Message) -> VersionOrigin | None:
        return maybe_parse_version_origin(target_headers.get(self._origin_header, ""))

    def _source_id(self, cluster_id: str, key: str) -> str:
        """Return the value that identifies the source of a replica (`VersionOrigin.source`): a hash of the cluster and
        the bucket.

        For stores other than Trilith the hash includes the object key, because a copy of an object there inherits the
        metadata with this value.
        """
        bucket, key = self.found.bucket, "" if self._remote.is_trilith else key
        return blake3(f"{cluster_id}/{bucket.bucket_id}/{bucket.created_ms}/{key}".encode()).hexdigest(16)


def version_id_from_headers(target_headers: Message) -> str:
    """Return the version id in the headers of a response."""
    return target_headers.get("x-amz-version-id", NULL_VERSION_ID)


def revision_reported_by_target(target_headers: Message) -> int:
    """Return the revision that a Trilith target reports for a replica that keeps its original version id, or 0."""
    text = target_headers.get(REVISION, "")
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 20 else 0


def _revision_from_headers(target_headers: Message) -> int:
    return revision_reported_by_target(target_headers) or revision_from_version_id(
        version_id_from_headers(target_headers)
    )


def _last_modified_ms(target_headers: Message) -> int:
    date = parsedate_tz(target_headers.get("last-modified", ""))
    return 0 if date is None or not 1970 <= date[0] <= 9999 else 1000 * mktime_tz(date)
