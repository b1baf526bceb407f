"""Copies the settings of a bucket from this cluster to the target. Unlike an import, an export overwrites the target's
existing values."""

import contextlib
import json
from collections import Counter
from collections.abc import Callable, Iterator
from typing import override

from api.client.s3 import S3Client, guess_root_element, s3_path
from api.client.s3_writes import put_object_subresource, why_original_headers_unsupported
from api.core.access.policies.minio import as_list
from api.migration.exporting.encryption import key_name_from_arn
from api.migration.exporting.policies import (
    bucket_policy_denies_users,
    make_policy_document,
    normalize_policy,
    translate_bucket_policy,
)
from api.migration.exporting.stores import TargetClient
from api.migration.importing.behaviour import OPEN_CORS
from api.migration.importing.record import ImportRecord
from api.migration.importing.settings import SettingsCopier, get_versioning, normalize_setting
from api.migration.importing.source_settings import (
    LOCK,
    OWNERSHIP,
    PUBLIC_ACCESS_BLOCK,
    SETTINGS,
    SourceSettings,
    has_setting_value,
    read_quota,
    read_settings,
)
from api.protocols.s3.formats.locks import write_configuration
from api.protocols.s3.protocol import xml
from cluster.errors import Refused
from metaraft.protocol.locks import BucketLock

_MINIO_SETTINGS = ("tagging", "lifecycle", "encryption", LOCK, "notification", "policy")
"""The bucket settings that MinIO supports."""

_REMOVABLE = ("tagging", "cors", "lifecycle", "encryption", "notification", "website", "policy")

_LIFECYCLE_RESTRICTIONS = ("Prefix", "Key", "ObjectSizeGreaterThan", "ObjectSizeLessThan", "NewerNoncurrentVersions")
"""The elements that restrict a lifecycle rule. If the target drops one of them, the rule deletes more."""


class BucketSettingsExporter(SettingsCopier):
    """Exports the settings of one bucket. With `deletes`, it also removes the target's settings that this cluster does
    not have."""

    def __init__(
        self,
        source: S3Client,
        target: TargetClient,
        record: ImportRecord,
        bucket: str,
        *,
        is_minio: bool,
        deletes: bool,
    ) -> None:
        """Read the bucket's settings from this cluster. Raises the errors of this cluster if that fails."""
        super().__init__(source, target, record)
        self._admin, self._bucket, self._is_minio, self._deletes = target, bucket, is_minio, deletes
        self._wanted = read_settings(source, bucket)
        self.has_lock = LOCK in self._wanted.documents
        """Whether the bucket has object lock in this cluster."""
        if self._wanted.unreadable.keys() & {SETTINGS[name].title for name in (PUBLIC_ACCESS_BLOCK, "requestPayment")}:
            # Do not export the bucket policy, because a setting that could not be read may be the one that blocks
            # public access.
            self._wanted.documents.pop("policy", None)
        policy = self._wanted.documents.get("policy", b"").decode()
        self.denies_users = bool(policy) and bucket_policy_denies_users(policy, bucket)
        """Whether the bucket policy has a Deny that applies to users, and not only to anonymous requests."""
        if is_minio:
            self._adapt_settings_to_minio()
        self.left_out = self._wanted.left_out
        """A report line for each setting, or part of a setting, that the target does not support."""

    def target_only_settings(self) -> list[str]:
        """Return the S3 query parameter (such as `cors`) of each setting that exists only at the target."""
        names = (name for name in _REMOVABLE if name in _MINIO_SETTINGS or not self._is_minio)
        return [
            name
            for name in names
            if self._is_setting_unset_in_cluster(name) and self._current_setting_value(self._bucket, name)
        ]

    def revoke_public_access(self) -> None:
        """Revoke public access to the target's bucket, unless this cluster grants the same access.

        The Deny statements of the target's policy are kept until the policy is replaced. Lifecycle rules and quotas
        that could interfere with the copies are removed too.
        """
        bucket, path = self._bucket, s3_path(self._bucket)
        with contextlib.suppress(ValueError, LookupError, TypeError):  # the bucket has no policy
            policy = json.loads(self._fetch_target_document(bucket, "policy"))
            denials = [one for one in as_list(policy["Statement"]) if one["Effect"] == "Deny"]
            if not self._setting_matches_cluster("policy") and denials != as_list(policy["Statement"]):
                if denials:
                    put_object_subresource(
                        self._target, path, {"policy": ""}, json.dumps(policy | {"Statement": denials}).encode()
                    )
                else:
                    self._remove_target_setting("policy")
        if not self._is_minio and self._wanted.acl is not None and not self._wanted.acl.grants:
            with contextlib.suppress(Refused):  # not every store has ACLs; `copy` reports an ACL that stays public
                if b"/groups/global/" in self._fetch_target_document(bucket, "acl"):
                    self._target.call("PUT", path, query={"acl": ""}, headers={"x-amz-acl": "private"}).body()
        if (
            "lifecycle" in self._wanted.documents
            and self._current_setting_value(bucket, "lifecycle")
            and not self._setting_matches_cluster("lifecycle")
        ):
            self._remove_target_setting("lifecycle")
        for name in self.target_only_settings() if self._deletes else ():
            self._remove_target_setting(name)
        if self._wanted.quota_bytes or self._deletes:
            self._copy_quota(bucket, self._wanted.quota_bytes)

    def enable_object_lock_at_target(self) -> bool:
        """Enable object lock at the target if this cluster's bucket has it. Return whether both buckets now have object
        lock."""
        if self.has_lock and not self._current_setting_value(self._bucket, LOCK):
            with contextlib.suppress(Refused):  # `copy` later reports that the target refused object lock
                self.pause_default_retention(always=True)
        return self.has_lock and bool(self._current_setting_value(self._bucket, LOCK))

    def pause_default_retention(self, *, always: bool = False) -> None:
        """Remove the target's default retention, so that it does not apply to the copies. `copy` later sets this
        cluster's default retention."""
        if always or (self.has_lock and self.has_default_retention(self._bucket)):
            put_object_subresource(self._target, s3_path(self._bucket), {LOCK: ""}, write_configuration(BucketLock()))

    def _adapt_settings_to_minio(self) -> None:
        documents, left_out = self._wanted.documents, self._wanted.left_out
        is_blocked = "RestrictPublicBuckets" in normalize_setting(
            PUBLIC_ACCESS_BLOCK, documents.get(PUBLIC_ACCESS_BLOCK, b"")
        )
        is_blocked |= b">Requester<" in documents.get("requestPayment", b"")
        for name in [name for name in documents if name not in _MINIO_SETTINGS]:
            document = documents.pop(name)
            is_idle = (
                name in (PUBLIC_ACCESS_BLOCK, OWNERSHIP) or normalize_setting(name, document) == SETTINGS[name].default
            )
            if not is_idle and normalize_setting(name, document) != normalize_setting(name, OPEN_CORS):
                left_out.append(f"{SETTINGS[name].title}: MinIO does not support this setting")
        if self._wanted.acl is not None and self._wanted.acl.grants:
            left_out.append("its access control list: MinIO does not support this setting")
        self._wanted.acl = None
        if "policy" in documents:
            is_versioned, text = bool(get_versioning(self._source, self._bucket)), documents.pop("policy").decode()
            found = translate_bucket_policy(text, self._bucket, is_versioned=is_versioned, is_blocked=is_blocked)
            left_out += (f"in the policy: {what}" for what in found.lost)
            if found.statements:
                documents["policy"] = json.dumps(make_policy_document(found.statements)).encode()
        for arn in _element_texts(documents.get("encryption", b""), "KMSMasterKeyID"):
            documents["encryption"] = documents["encryption"].replace(arn.encode(), key_name_from_arn(arn).encode())

    def _is_setting_unset_in_cluster(self, name: str) -> bool:
        return name not in self._wanted.documents and SETTINGS[name].title not in self._wanted.unreadable

    def _remove_target_setting(self, name: str) -> None:
        path = s3_path(self._bucket)
        if name == "notification":
            put_object_subresource(self._target, path, {name: ""}, xml.document("NotificationConfiguration", []))
        else:
            self._target.call("DELETE", path, query={name: ""}).body()
        self._record.set_setting(self._bucket, name, None)

    def _setting_matches_cluster(self, name: str) -> bool:
        """Return whether a setting has the same value at the target as in this cluster."""
        wanted, current = self._wanted.documents.get(name, b""), self._fetch_target_document(self._bucket, name)
        with contextlib.suppress(ValueError):
            if name == "policy" and normalize_policy(json.loads(wanted)) == normalize_policy(json.loads(current)):
                return True
        return self._is_setting_up_to_date(
            self._bucket, name, normalize_setting(name, wanted), normalize_setting(name, current)
        )

    @override
    def _read_source_settings(self, bucket: str) -> SourceSettings:
        return self._wanted

    @override
    def _fetch_target_document(self, bucket: str, name: str) -> bytes:
        """Return the document of a setting at the target, or empty bytes if it is not set. For an unset setting, some
        stores respond with an empty document or with a listing."""
        document = super()._fetch_target_document(bucket, name)
        return document if has_setting_value(document) else b""

    @override
    def _may_overwrite_setting(self, bucket: str, name: str, current: str) -> bool:
        return True

    @override
    def _store_setting(
        self,
        bucket: str,
        name: str,
        document: bytes,
        found: SourceSettings,
        find_non_imported_key: Callable[[], str | None],
    ) -> str:
        """Store a setting at the target, and return why it was not fully applied, or an empty string.

        The setting is read back, because a store may silently drop elements that it does not support.
        """
        if normalize_setting(name, document) == SETTINGS[name].default and not self._current_setting_value(
            bucket, name
        ):
            return ""
        if name == "policy" and self._setting_matches_cluster(name):
            return ""
        if (why := super()._store_setting(bucket, name, document, found, find_non_imported_key)) or name == "policy":
            return why
        dropped = sorted(
            _count_elements_with_values(document)
            - _count_elements_with_values(self._fetch_target_document(bucket, name))
        )
        if name == "lifecycle" and (limits := [one for one in dropped if one in _LIFECYCLE_RESTRICTIONS]):
            self._remove_target_setting(name)
            return (
                f"the rules were not set, because the target ignores {', '.join(limits)} and would delete more than "
                "intended"
            )
        return f"the target ignores these elements: {', '.join(dropped)}" if dropped else ""

    @override
    def _remove_copied_setting(self, bucket: str, name: str) -> str:
        """Return a report line if the setting exists only at the target. Nothing is deleted, because
        `revoke_public_access` has already removed what may be removed."""
        is_known = name in _MINIO_SETTINGS or (name in _REMOVABLE and not self._is_minio)
        if not is_known or not self._current_setting_value(bucket, name):
            return ""
        return "this setting exists only at the target" + ("; pass --delete to remove it" if name in _REMOVABLE else "")

    @override
    def _describe_leftover_setting(self, bucket: str, name: str) -> str:
        return self._remove_copied_setting(bucket, name)

    @override
    def _copy_quota(self, bucket: str, bytes_max: int) -> str:
        if not self._is_minio and why_original_headers_unsupported(self._target, bucket):
            return "quotas cannot be set through the S3 API" if bytes_max else ""
        try:
            if (current := read_quota(self._target, bucket)) != bytes_max and (bytes_max or self._deletes):
                quota = {"quota": bytes_max, "size": bytes_max, "quotatype": "hard"}
                self._admin.call_admin("PUT set-bucket-quota", json.dumps(quota).encode(), bucket=bucket)
            elif current != bytes_max:
                return f"the target has a quota of {current:,} bytes; pass --delete to remove it"
        except Refused as error:
            return error.message
        return ""


def _walk_xml_nodes(document: bytes) -> Iterator[xml.Node]:
    with contextlib.suppress(Refused):
        waiting = [xml.parse(document, guess_root_element(document))]
        while waiting:
            yield (node := waiting.pop())
            waiting += node.children


def _element_texts(document: bytes, name: str) -> list[str]:
    return [node.text for node in _walk_xml_nodes(document) if node.name == name]


def _count_elements_with_values(document: bytes) -> Counter[str]:
    """Count the XML elements that have a value, by element name."""
    return Counter(node.name for node in _walk_xml_nodes(document) if node.text.strip() not in ("", "false", "NONE"))
