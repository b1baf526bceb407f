"""Builds the content and the names of the files of an inventory report. Does no I/O.

Source: S3 User Guide, 'Amazon S3 Inventory list', 'Locating your inventory list' and 'Working with the Object ACL
field'. File names are relative to the folder of the inventory.
"""

import base64
import hashlib
import time
from collections.abc import Callable, Sequence
from urllib.parse import quote
from uuid import UUID

import msgspec

from api.core.access.policies.decision import Bucket as Rules
from api.core.access.policies.public_access import effective_acl
from api.core.operations.inventory.configuration import FIELDS, InventoryConfiguration
from api.core.operations.replication.states import replication_status
from api.runtime.http.timestamps import iso_time, iso_time_in_seconds
from api.runtime.http.version_ids import version_id_of
from metaraft.protocol.classes import STANDARD
from metaraft.protocol.encryption import MODE_NAMES
from metaraft.protocol.iam.model import Grant
from metaraft.protocol.inventory import InventoryReportRow, ReportFile
from metaraft.protocol.model import Bucket, DeleteMarker, Version
from metaraft.protocol.queries.objects import ListedObject, ListedVersion

_DELETE_MARKER_FIELDS = ("LastModifiedDate", "ReplicationStatus", "ObjectOwner")
"""The optional fields that also have a value for a delete marker."""


def column_names(configuration: InventoryConfiguration) -> list[str]:
    """Return the names of all columns of a report, in order."""
    of_versions = ["VersionId", "IsLatest", "IsDeleteMarker"] if configuration.includes_versions else []
    return ["Bucket", "Key", *of_versions, *(field for field in FIELDS if field in configuration.optional_fields)]


class CsvFormatter:
    """Formats the CSV lines of an inventory report for one bucket.

    `owner_of` returns the account that wrote a version, and `algorithm_of` returns the checksum algorithm that S3
    reports for a version.
    """

    def __init__(
        self,
        configuration: InventoryConfiguration,
        bucket: Bucket,
        rules: Rules,
        owner_of: Callable[[Version, Bucket], str],
        algorithm_of: Callable[[Version], str | None],
    ) -> None:
        self._bucket = bucket
        self._rules = rules
        self._owner_of = owner_of
        values: dict[str, Callable[[Version], str | None]] = {
            "Size": lambda one: str(one.size),
            "LastModifiedDate": lambda one: iso_time_in_seconds(one.created_ms),
            "ETag": lambda one: one.etag,
            "StorageClass": lambda one: one.storage_class.name if one.storage_class else STANDARD,
            "IsMultipartUploaded": lambda one: _format_bool("-" in one.etag),
            "ReplicationStatus": lambda one: replication_status(bucket, one),
            "EncryptionStatus": lambda one: MODE_NAMES[one.encryption.mode] if one.encryption else "NOT-SSE",
            "ObjectLockRetainUntilDate": lambda one: (
                iso_time(one.lock.retention.until_ms) if one.lock and one.lock.retention else None
            ),
            "ObjectLockMode": lambda one: one.lock.retention.mode if one.lock and one.lock.retention else None,
            "ObjectLockLegalHoldStatus": lambda one: (
                "ON" if one.lock and one.lock.hold else "OFF" if bucket.lock else None
            ),
            "IntelligentTieringAccessTier": lambda _: None,
            "BucketKeyStatus": lambda one: "ENABLED" if one.encryption and one.encryption.bucket_key else "DISABLED",
            "ChecksumAlgorithm": algorithm_of,
            "ObjectAccessControlList": self._encode_acl,
            "ObjectOwner": self._version_owner,
        }
        self._fields = [
            (values[name], name in _DELETE_MARKER_FIELDS) for name in column_names(configuration) if name in FIELDS
        ]

    def format_line(self, entry: ListedObject | ListedVersion) -> str:
        """Return the CSV line for one listing entry. The listing must have been read with attributes."""
        version = entry.attributes
        assert version is not None, "the listing was requested with attributes"
        is_marker, cells = isinstance(version.body, DeleteMarker), [self._bucket.name, quote(entry.key)]
        if isinstance(entry, ListedVersion):
            cells += [
                "" if entry.null else version_id_of(entry),
                _format_bool(entry.latest),
                _format_bool(is_marker),
            ]
        cells += [(value(version) or "") if of_markers or not is_marker else "" for value, of_markers in self._fields]
        return '"' + '","'.join([cell.replace('"', '""') for cell in cells]) + '"\n'

    def _version_owner(self, version: Version) -> str:
        is_enforced = self._rules.ownership == "BucketOwnerEnforced"
        return self._bucket.owner if is_enforced else self._owner_of(version, self._bucket)

    def _encode_acl(self, version: Version) -> str:
        acl = version.acl
        if acl is None or self._rules.ownership == "BucketOwnerEnforced":
            acl = (Grant(self._version_owner(version), "FULL_CONTROL"),)
        grants = [
            (
                {"uri": one.grantee, "type": "Group"}
                if "/" in one.grantee
                else {"canonicalId": one.grantee, "type": "CanonicalUser"}
            )
            | {"permission": one.permission}
            for one in effective_acl(self._rules.block, acl)
        ]
        document = {"version": "2022-11-10", "status": "AVAILABLE", "grants": grants}
        return base64.b64encode(msgspec.json.encode(document)).decode()


def _format_bool(value: bool) -> str:
    return "true" if value else "false"


def md5_digest(content: bytes) -> bytes:
    return hashlib.md5(content, usedforsecurity=False).digest()


def data_file_name(report: InventoryReportRow, file: ReportFile) -> str:
    """Return the name of a report's CSV file.

    The name depends on the content, so a steward that has lost its lease cannot overwrite the file with different
    lines.
    """
    return f"data/{UUID(bytes=md5_digest(report.revision.to_bytes(8) + file.md5), version=3)}.csv.gz"


def manifest_name(report: InventoryReportRow) -> str:
    return time.strftime("%Y-%m-%dT%H-%MZ/manifest.json", time.gmtime(report.created_ms // 1000))


def manifest_files(
    bucket: str, configuration: InventoryConfiguration, report: InventoryReportRow, files: Sequence[ReportFile]
) -> list[tuple[str, str, bytes]]:
    """Return the name, content type and content of each manifest file that completes a report. Readers wait for the
    last file in the list."""
    keys = [configuration.report_prefix(bucket) + data_file_name(report, file) for file in files]
    manifest = {
        "sourceBucket": bucket,
        "destinationBucket": configuration.target.bucket,
        "version": "2016-11-30",
        "creationTimestamp": str(report.created_ms),
        "fileFormat": "CSV",
        "fileSchema": ", ".join(column_names(configuration)),
        "files": [
            {"key": key, "size": file.size, "MD5checksum": file.md5.hex()}
            for key, file in zip(keys, files, strict=True)
        ],
    }
    content = msgspec.json.format(msgspec.json.encode(manifest))
    symlink = time.strftime("hive/dt=%Y-%m-%d-%H-%M/symlink.txt", time.gmtime(report.created_ms // 1000))
    return [
        (symlink, "text/plain", "".join(f"s3://{configuration.target.name}/{key}\n" for key in keys).encode()),
        (manifest_name(report), "application/json", content),
        (manifest_name(report).replace(".json", ".checksum"), "text/plain", md5_digest(content).hex().encode()),
    ]
