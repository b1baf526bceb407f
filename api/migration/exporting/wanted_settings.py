"""Reads the settings of a bucket in this cluster, and adapts them to the kind of store that the target is."""

import contextlib
import json
from collections.abc import Callable, Iterator

from api.client.s3 import S3Client, guess_root_element
from api.migration.exporting.encryption import key_name_from_arn
from api.migration.exporting.exposure import (
    keys_opened_by_policy,
    list_statements,
    may_grant_anonymous_access,
    translate_policy_for_unknown_store,
)
from api.migration.exporting.policies import (
    ARN,
    bucket_policy_denies_users,
    make_policy_document,
    translate_bucket_policy,
)
from api.migration.exporting.stores import TargetKind, reword_message_for_export
from api.migration.importing.behaviour import OPEN_CORS
from api.migration.importing.settings import get_versioning, normalize_setting
from api.migration.importing.source_settings import LOCK, OWNERSHIP, PUBLIC_ACCESS_BLOCK, SETTINGS, read_settings
from api.protocols.s3.protocol import xml
from cluster.errors import Refused

MINIO_SETTINGS = ("tagging", "lifecycle", "encryption", LOCK, "notification", "policy")
"""The bucket settings that MinIO supports."""


class WantedSettings:
    """The settings that a bucket should have in a target of the kind `store`.

    * `documents` contains the settings by S3 query parameter, and `acl_grants` the ACL grants to groups.
    * `inventories` is the list of inventory configurations, which is copied separately.
    * `unreadable` contains the titles of the settings that could not be read.
    * `left_out` has a report line for each setting, or part of a setting, that the target does not get.
    * `denies_users` means that the policy has a Deny that applies to users, and not only to anonymous requests.
    * `is_public_here` means that the policy grants anonymous access in this cluster.
    * `may_have_versions` means that the bucket has or had versioning in this cluster, or at the target.
    * `is_key_opened` says whether the settings let everybody read a key at the target.
    """

    def __init__(
        self, source: S3Client, bucket: str, name_here: str, store: TargetKind, *, target_is_versioned: bool
    ) -> None:
        """Read the settings of the bucket that is called `name_here` in this cluster, and `bucket` at the target.
        Raises the errors of this cluster."""
        found = read_settings(source, bucket)
        self._bucket, self.store, self.versioning = bucket, store, get_versioning(source, bucket) or ""
        self.may_have_versions = bool(self.versioning) or target_is_versioned
        self.documents, self.quota_bytes, self.unreadable = found.documents, found.quota_bytes, found.unreadable
        self.left_out = [*map(reword_message_for_export, found.left_out)]
        self.left_out += (
            f"{title}: cannot be read in this cluster ({code})" for title, code in self.unreadable.items()
        )
        self.has_lock, self.denies_users = LOCK in self.documents, False
        self.is_key_opened: Callable[[str], bool] = lambda _: False
        self.inventories = self.documents.pop("inventory", b"")
        if self.inventories and store != "trilith":
            self.inventories = b""
            self.left_out.append("inventory reports: they are exported only to Trilith")
        grants = found.acl.grants if found.acl else []
        self.acl_grants = sorted(one for one in grants if "/global/" in one[0] and store == "trilith")
        if len(grants) > len(self.acl_grants):
            self.left_out.append("its access control list: only grants to groups are exported, and only to Trilith")
        is_blocked = self._is_public_policy_blocked()
        self.is_public_here = not is_blocked and may_grant_anonymous_access(self.documents.get("policy", b""))
        if "policy" in self.documents:
            self._adapt_policy(name_here, is_blocked=is_blocked)
        if store == "minio":
            self._adapt_settings_to_minio()
        if store == "plain" and not self.opens_bucket and "website" in self.documents:
            del self.documents["website"]
            self.left_out.append(
                "the website configuration: the target may serve the entire bucket as a website, but not all of it is "
                "public in this cluster"
            )

    @property
    def opens_bucket(self) -> bool:
        """Whether the settings grant any anonymous access."""
        return bool(self.acl_grants) or may_grant_anonymous_access(self.documents.get("policy", b""))

    def withhold_grants(self, reason: str) -> None:
        """Remove all grants from the settings, and report the reason."""
        self._set_policy(only_denials(self.documents.get("policy", b"")))
        self.acl_grants, self.is_key_opened = [], lambda _: False
        if self.store == "plain":
            self.documents.pop("website", None)
        self.left_out.append(f"the bucket stays private at the target, because {reason}")

    def _is_public_policy_blocked(self) -> bool:
        """Return whether another setting disables a public policy, or may do so because it could not be read."""
        block = normalize_setting(PUBLIC_ACCESS_BLOCK, self.documents.get(PUBLIC_ACCESS_BLOCK, b""))
        return (
            "RestrictPublicBuckets" in block
            or b">Requester<" in self.documents.get("requestPayment", b"")
            or any(SETTINGS[name].title in self.unreadable for name in (PUBLIC_ACCESS_BLOCK, "requestPayment"))
        )

    def _adapt_policy(self, name_here: str, *, is_blocked: bool) -> None:
        bucket, text, is_versioned = self._bucket, self.documents.pop("policy").decode(), self.may_have_versions
        if name_here != bucket:
            text = json.dumps(json.loads(text))
            for end in '/"':
                text = text.replace(f'"{ARN}{name_here}{end}', f'"{ARN}{bucket}{end}')
        try:
            self.denies_users = bucket_policy_denies_users(text, bucket)
        except Refused as error:  # a resource with a wildcard may not match the bucket's new name
            self.left_out.append(f"the policy: {error.message}")
            self.acl_grants = []
            return
        if self.store == "trilith":
            self._set_policy(text.encode())
        else:
            found = (
                translate_bucket_policy(text, bucket, is_versioned=is_versioned, is_blocked=is_blocked)
                if self.store == "minio"
                else translate_policy_for_unknown_store(text, bucket, is_versioned=is_versioned)
            )
            self.left_out += (f"in the policy: {what}" for what in found.lost)
            self._set_policy(json.dumps(make_policy_document(found.statements)).encode() if found.statements else b"")
        if not may_grant_anonymous_access(self.documents.get("policy", b"")):
            return
        if is_blocked:
            self.withhold_grants("another setting disables its public policy in this cluster")
        else:
            self.is_key_opened = keys_opened_by_policy(text, bucket)

    def _set_policy(self, document: bytes) -> None:
        self.documents.pop("policy", None)
        self.documents |= {"policy": document} if document else {}

    def _adapt_settings_to_minio(self) -> None:
        documents = self.documents
        for name in [name for name in documents if name not in MINIO_SETTINGS]:
            value = normalize_setting(name, documents.pop(name))
            is_idle = name in (PUBLIC_ACCESS_BLOCK, OWNERSHIP) or value == SETTINGS[name].default
            if not is_idle and value != normalize_setting(name, OPEN_CORS):
                self.left_out.append(f"{SETTINGS[name].title}: MinIO does not support this setting")
        for node in walk_xml_nodes(documents.get("encryption", b"")):
            if node.name == "KMSMasterKeyID":
                name = key_name_from_arn(node.text)
                documents["encryption"] = documents["encryption"].replace(node.text.encode(), name.encode())


def only_denials(policy: bytes) -> bytes:
    """Return a policy without its Allow statements, or empty bytes if no statement remains or it is not a policy."""
    with contextlib.suppress(ValueError, LookupError, TypeError):
        statements = list_statements(policy)
        if denials := [one for one in statements if one["Effect"] == "Deny"]:
            return policy if denials == statements else json.dumps(json.loads(policy) | {"Statement": denials}).encode()
    return b""


def walk_xml_nodes(document: bytes) -> Iterator[xml.Node]:
    """Yield all elements of a document, or nothing if it is not XML."""
    with contextlib.suppress(Refused):
        waiting = [xml.parse(document, guess_root_element(document))]
        while waiting:
            yield (node := waiting.pop())
            waiting += node.children
