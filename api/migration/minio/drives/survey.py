"""Surveys MinIO's drives in a single walk, without reading content. The result has the sizes, the items that cannot be
imported, and a fingerprint.

The fingerprint covers versions, tags, locks, bucket settings and users. It does not depend on the order of the walk, on
which drives are available, on the times of files that have an ETag, or on any key or password.
"""

import contextlib
import re
import time
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from blake3 import blake3

from api.core.access.policies.minio_imports import Widening, import_bucket_policy
from api.core.events.notifications.rules import MINIO_RULES_MAX
from api.core.operations.names import bucket_name_error
from api.migration.importing.lifecycle import filter_supported_rules
from api.migration.importing.listing import Version
from api.migration.importing.report import ReportedItems
from api.migration.minio.drives.listed import ListingCache, make_listing_entry
from api.migration.minio.drives.objects import MinioObject
from api.migration.minio.drives.stored import StoredKey
from api.migration.minio.drives.users import list_iam_files, plan_users
from api.migration.minio.drives.volume import DEFAULT_ROOT, Volume
from api.migration.minio.users.limits import record_expected_refusals
from api.migration.minio.users.plan import UserPlan
from api.operator.minio.config.sections import variables_to_sections
from api.operator.minio.config.settings import openid_settings
from api.operator.minio.config.variables import MinioVariables
from api.protocols.iam.entities.aws_policies import DOCUMENTS
from api.protocols.s3.formats.headers import parse_object_metadata
from api.runtime.http.tags import OBJECT_TAGS_MAX, check_tags
from cluster.errors import Corrupt, Refused
from cluster.limits import KIB, MIB, Limits
from cluster.linux import IS_LINUX
from cluster.text import plural_with_commas
from cluster.volumes import is_on_spinning_drive
from metaraft.protocol.level_limits import BUCKETS_MAX
from trilith._client.http import decode_header_value

_IMPORT_S_PER_OBJECT, _IMPORT_S_PER_BYTE, _IMPORT_S_PER_COMPRESSED_BYTE = 0.002, 10e-9, 200e-9
"""The estimated import time per version, per byte, and additionally per byte that MinIO has compressed.

The first two are about twice the times that were measured on two cores with the files in the page cache.
"""

_HDD_S_PER_OBJECT, _HDD_S_PER_BYTE = 0.03, 25e-9
"""The same for a hard drive, as measured by `trilith chaos measure hard-drive-upkeep`."""

_MEASURED_SCAN_S_MIN = 60.0
"""A scan that takes this long shows the speed of the drives, whatever the kernel reports about them."""

_PASSES = 3  # over MinIO's files: the scan, the copy, and the check that they have not changed

_BLOCK_BYTES = 4 * KIB
_LIMITS = Limits()


@dataclass(slots=True)
class BucketScanTotals:
    """The number and total size of the readable versions and delete markers in a bucket."""

    name: str
    objects: int = 0
    bytes: int = 0


class ContentKind(NamedTuple):
    """The properties that decide whether a version takes more or less space in Trilith than in MinIO. `size_class` is
    `inline` up to 4 KiB, which Trilith stores in its metadata, `small` under 1 MiB, which Trilith never erasure-codes,
    and otherwise `large`."""

    size_class: Literal["inline", "small", "large"]
    coding: tuple[int, int] | None
    is_compressed: bool
    is_encrypted: bool


@dataclass(slots=True)
class ContentTotals:
    """The totals of the versions of one `ContentKind`.

    `stored_bytes` is their size after MinIO's compression and encryption. `freed_bytes` is the space that removing
    their files frees on all drives together.
    """

    versions: int = 0
    parts: int = 0
    bytes: int = 0
    stored_bytes: int = 0
    freed_bytes: int = 0


@dataclass(slots=True)
class DriveScanResult:
    """The result of a walk over MinIO's files. A version's size is the number of bytes that a client downloads.

    * `largest_key` is the largest total size of the versions of one key, and the name of that key.
    * `unverified` counts the files in the `fs` layout that have no ETag or checksum to verify them.
    * `losses` lists the items that cannot be imported, and `notes` the other differences.
    * `widened` has the policies that may allow more than in MinIO, with the reasons.
    * `headers_left_out` has an example object for each header that is not copied.
    * `is_for_takeover` means that the target is a new cluster, whose configurable limits have their defaults.
    * `has_hard_drives` is None if the kernel does not report the kind of a drive. `took_s` is the duration of the walk.
    """

    buckets: list[BucketScanTotals] = field(default_factory=list)
    contents: defaultdict[ContentKind, ContentTotals] = field(default_factory=lambda: defaultdict(ContentTotals))
    largest_key: tuple[int, str] = (0, "")
    unverified: int = 0
    widened: dict[str, str] = field(default_factory=dict)
    headers_left_out: ReportedItems = field(default_factory=ReportedItems)
    users: int = 0
    losses: ReportedItems = field(default_factory=ReportedItems)
    notes: list[str] = field(default_factory=list)
    listings: ListingCache | None = None
    has_hard_drives: bool | None = False
    took_s: float = 0.0
    is_for_takeover: bool = False
    _sum: int = 0

    @property
    def objects(self) -> int:
        """The number of versions and delete markers."""
        return sum(each.objects for each in self.buckets)

    @property
    def bytes(self) -> int:
        """The total size of all versions."""
        return sum(each.bytes for each in self.buckets)

    @property
    def dominant_coding(self) -> tuple[int, int]:
        """The erasure coding (data shards, parity shards) with which MinIO stores most of the bytes."""
        sizes = Counter[tuple[int, int]]()
        for kind, totals in self.contents.items():
            if kind.coding:
                sizes[kind.coding] += totals.bytes
        return max(sizes, key=sizes.__getitem__, default=(1, 0))

    @property
    def compressed_bytes(self) -> int:
        """The total size of the versions that MinIO has compressed."""
        return sum(totals.bytes for kind, totals in self.contents.items() if kind.is_compressed)

    @property
    def estimated_import_s(self) -> float:
        """The estimated duration of the import."""
        return self.estimate_import_s(on_hard_drives=bool(self.has_hard_drives))

    def estimate_import_s(self, *, on_hard_drives: bool) -> float:
        """Estimate the duration of the import for one kind of drive."""
        # Each part of a large object has a file and syncs of its own, which cost a hard drive as much as an object.
        parts = sum(totals.parts for kind, totals in self.contents.items() if kind.size_class == "large")
        objects_s = (
            (self.objects + parts) * _HDD_S_PER_OBJECT if on_hard_drives else self.objects * _IMPORT_S_PER_OBJECT
        )
        return (
            max(objects_s, _PASSES * self.took_s if self.took_s >= _MEASURED_SCAN_S_MIN else 0)
            + self.bytes * (_HDD_S_PER_BYTE if on_hard_drives else _IMPORT_S_PER_BYTE)
            + self.compressed_bytes * _IMPORT_S_PER_COMPRESSED_BYTE
        )

    @property
    def fingerprint(self) -> str:
        """A hash of MinIO's data, which changes whenever a client changes something."""
        return f"{self._sum % 2**128:032x}"

    def add_to_fingerprint(self, *values: object) -> None:
        """Add values to the fingerprint (the hash that detects changes of MinIO's data). Clusters store the
        fingerprint, so the values must have the same form in every release."""
        self._sum += int.from_bytes(blake3(ascii(values).encode()).digest(16))


def scan_minio_drives(
    volume: Volume, buckets: Sequence[str] = (), *, users: bool = True, listings: ListingCache | None = None
) -> DriveScanResult:
    """Walk `buckets` (by default all) on MinIO's drives, fill `listings`, and return the results.

    With `users`, the scan is the plan of a takeover: it includes the users, and all that a new cluster would refuse.

    Raises Refused (CannotRead) if this process cannot read the files, Refused (CannotRecord) if a temporary file cannot
    be written, and Corrupt (Unreadable) if too many drives cannot be listed.
    """
    found = DriveScanResult(notes=[*volume.layout.notes], listings=listings, is_for_takeover=users)
    began, spins = time.monotonic(), {*map(is_on_spinning_drive, volume.layout.folders)} if IS_LINUX else {None}
    found.has_hard_drives = True in spins or (None if None in spins else False)
    for name in () if buckets else volume.buckets(leftovers=True):
        found.notes.append(f"{name}: skipped a leftover folder that most drives lack; MinIO does not serve it either")
    for name in buckets or volume.buckets():
        versions = _scan_bucket(found, volume, name)
        if listings:
            listings.put(name, versions)
        else:
            deque(versions, 0)
    found.took_s = time.monotonic() - began
    for header, example in found.headers_left_out.first.items():
        what, reason = f"the header {header[:80]!r}", f"is left out of the copies, for example from {example}"
        if found.is_for_takeover:
            found.losses.add(what, f"it {reason}")
        else:
            found.notes.append(f"{what} {reason}")
    for path in list_iam_files(volume):
        with contextlib.suppress(Corrupt):
            found.add_to_fingerprint(path, None if path.endswith("/format.json") else volume.read_system_file(path))
    if users:
        plan = plan_users(volume, DEFAULT_ROOT)
        found.users = len(plan.users) + sum(one.kind == "User" for one in plan.stand_ins.values())
        record_expected_refusals(plan)
        for what, reason in (*plan.losses.items(), *_find_risky_sign_in_settings(volume, plan)):
            found.losses.add(what, reason)
        found.notes += [f"{what}: {reason}" for what, reason in plan.notes.items()]
        found.widened |= plan.widened
        # No access key on the drives belongs to the user in MINIO_ROOT_USER, so that variable may have the wrong value.
        if not any(key.of_root for key in plan.keys.values()):
            for name, parent in plan.owners_of_orphaned_keys.items():
                remedy = (
                    "if that is MinIO's current root user, correct MINIO_ROOT_USER; "
                    "otherwise the key does not work in MinIO either"
                )
                found.losses.add(f"key {name}", f"it belongs to {parent}; {remedy}")
    return found


def compute_minio_data_fingerprint(volume: Volume) -> str:
    """Return a hash of the versions, settings and users on MinIO's drives, which changes whenever a client changes any
    of them.

    Raises Refused (CannotRead) if this process may not read the files, and Corrupt (Unreadable) if too many drives
    cannot be listed.
    """
    return scan_minio_drives(volume, users=False).fingerprint


def _find_risky_sign_in_settings(volume: Volume, plan: UserPlan) -> Iterator[tuple[str, str]]:
    """Yield each sign-in setting that may grant more permissions in this cluster than in MinIO, with the reason."""
    stored: dict[str, str] = {}
    with contextlib.suppress(Corrupt):  # the takeover reports an unreadable configuration separately
        stored = volume.read_config()
    for name, value in stored.items():
        if name.startswith("MINIO_IDENTITY_") and not variables_to_sections({name: value}):
            yield (
                f"the setting {name} of `mc admin config`",
                "Trilith does not support this setting, which may restrict who can sign in",
            )
    here = {name.lower(): name for name in (*DOCUMENTS, *plan.policies)}
    for issuer in openid_settings(MinioVariables(volume.variables, stored))["oidc"]:
        for name in issuer.get("policies", ()):
            if (meant := here.get(name.lower())) and (meant != name or plan.is_policy_missing_in_minio(name)):
                why = (
                    f"in Trilith that name refers to the policy {meant}, which these users do not have in MinIO; "
                    "correct the setting"
                )
                yield f"the role policy {name} of {issuer['issuer']}", why


def _scan_notifications(found: DriveScanResult, name: str, document: bytes) -> None:
    """Record it if a bucket's notification rules cannot be copied."""
    if document.count(b"</QueueConfiguration>") > MINIO_RULES_MAX:
        why = f"there are more than {MINIO_RULES_MAX} rules"
    elif kind := re.search(rb":(elasticsearch|mqtt|mysql|nsq|postgresql)\s*</Queue>", document):
        why = f"Trilith has no {kind[1].decode()} targets"
    else:
        return
    if found.is_for_takeover:
        found.losses.add(f"the notifications of {name}", f"{why}, so their receivers would get no more events")
    else:
        found.notes.append(f"{name}: its notification rules cannot be copied: {why}")


def _scan_bucket(found: DriveScanResult, volume: Volume, name: str) -> Iterator[Version]:
    found.buckets.append(BucketScanTotals(name))
    if reason := bucket_name_error(name, like_minio=True):
        found.losses.add(name, f"the bucket's name is not valid in S3: {reason}")
    elif len(found.buckets) > BUCKETS_MAX:
        found.losses.add(name, f"a cluster has at most {BUCKETS_MAX} buckets")
    try:
        settings = volume.bucket_settings(name)
        found.add_to_fingerprint(name, sorted(settings.documents.items()))
        if rules := settings.documents.get("lifecycle"):
            found.notes += (f"{name}: {line}" for line in filter_supported_rules(rules)[1])
        _scan_notifications(found, name, settings.documents.get("notification", b""))
        if policy := settings.documents.get("policy"):
            lines = import_bucket_policy(policy, name)[1]
            found.widened |= {f"the policy of {name}": why for why in lines if type(why) is Widening}
        if found.is_for_takeover and settings.documents.get("replication"):
            found.losses.add(
                f"the replication of {name}",
                "its target would get no more objects; set it up again with `trilith replication add`",
            )
        if settings.unknown:
            found.losses.add(
                f"settings of {name}", f"Trilith does not recognize the bucket settings {', '.join(settings.unknown)}"
            )
    except Corrupt as error:
        found.losses.add(f"settings of {name}", error.message)
    ignored: dict[str, tuple[int, str]] = {}
    for key in volume.drives.walk_keys(name):
        yield from _scan_key(found, volume, found.buckets[-1], key)
        if key.ignored:
            count, example = ignored.get(key.ignored, (0, key.name))
            ignored[key.ignored] = count + 1, example
    for what, (count, example) in ignored.items():
        more = f" and {plural_with_commas(count - 1, 'other location')}" if count > 1 else ""
        found.notes.append(f"{name}: skipped {what} at {example}{more}; MinIO does not serve them either")


def _scan_key(found: DriveScanResult, volume: Volume, bucket: BucketScanTotals, key: StoredKey) -> Iterator[Version]:
    contents, stays = list[MinioObject](), bucket.name in found.losses.first
    for stored in key.versions:
        is_dated = bool(stored.coding) or "etag" not in stored.metadata
        size = sum(part.stored_bytes for part in stored.parts)
        values = () if stored.damage else (stored.id, is_dated * stored.modified_ns // 10**9, size, stored.metadata)
        found.add_to_fingerprint(bucket.name, key.name, *values)
        try:
            content = volume.open_object(bucket.name, key.name, stored)
        except Corrupt as error:
            found.losses.add(f"{bucket.name}/{key.name}", error.message)
            yield Version(key.name, stored.id, "", damage=error.message)
            stays = True
            continue
        yield make_listing_entry(key.name, stored, content)
        bucket.objects += 1
        if content is not None:
            bucket.bytes += content.size
            for header in content.headers_left_out:
                found.headers_left_out.add(header, f"{bucket.name}/{key.name}")
                stays = True
            if found.is_for_takeover and (reason := _why_metadata_is_refused(content)):
                found.losses.add(f"{bucket.name}/{key.name}", reason)
                stays = True
            contents.append(content)
    found.largest_key = max(found.largest_key, (sum(one.size for one in contents), f"{bucket.name}/{key.name}"))
    for number, content in enumerate(contents):
        stored, totals = content.stored, found.contents[_content_kind(content)]
        stored_bytes = sum(part.stored_bytes for part in stored.parts)
        totals.versions += 1
        totals.parts += len(stored.parts)
        totals.bytes += content.size
        totals.stored_bytes += stored_bytes
        if not stays:
            totals.freed_bytes += stored_bytes * len(stored.shards) // (stored.coding.data if stored.coding else 1)
            totals.freed_bytes += 0 if number else _BLOCK_BYTES * len(stored.shards)  # one metadata file per drive
        found.unverified += not (stored.coding or content.has_md5_etag or content.is_verified_on_read)


def _why_metadata_is_refused(content: MinioObject) -> str:
    """Return why a new cluster would refuse the headers or tags of a version, or the empty string. For example, MinIO
    does not limit the metadata of a form upload."""
    try:
        parse_object_metadata({name: decode_header_value(value) for name, value in content.headers().items()}, _LIMITS)
        check_tags(content.tags, OBJECT_TAGS_MAX)
    except Refused as error:
        return error.message
    return ""


def _content_kind(content: MinioObject) -> ContentKind:
    coding = content.stored.coding
    return ContentKind(
        "inline" if content.size <= 4 * KIB else "small" if content.size < MIB else "large",
        (coding.data, coding.parity) if coding else None,
        content.is_compressed,
        content.is_encrypted,
    )
