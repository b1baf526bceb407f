"""Copies bucket settings. Each setting is read at the source and stored unchanged in this cluster.

* An import overwrites a setting only if it has the default value of a new bucket, or still has the value that an import
  gave it (`ImportRecord`).
* While a bucket has objects that were not imported, an import neither makes the bucket public nor adds lifecycle rules
  that delete more than its current rules.
* An import does not make a bucket more public than the source's bucket is in effect.
* The report gives the reason for each setting that these rules protect, or that this cluster rejects.

Settings are compared by their normalized values (`normalize_setting`), because stores format the same document
differently.
"""

import contextlib
import json
from collections.abc import Callable, Iterator
from functools import cache
from typing import Literal
from urllib.parse import quote

from api.client.s3 import S3Client, guess_root_element, s3_path, server_reason_of
from api.core.access.policies.document import parse as parse_policy
from api.core.access.policies.minio import strip_dialect_element
from api.core.access.policies.public_access import is_public
from api.migration.importing import behaviour, lifecycle
from api.migration.importing.exposure import (
    RESTRICTS_POLICY,
    ExposureCheck,
    anonymous_reads,
    find_key_private_at_source,
    refuses_anonymous_request,
)
from api.migration.importing.inventory_configurations import copy_inventories
from api.migration.importing.listing import list_objects
from api.migration.importing.record import CopiedSetting, ImportRecord
from api.migration.importing.report import Remark, add_kms_advice
from api.migration.importing.source_settings import (
    DEFAULTS_WITH_ACLS,
    GROUP_URI_PREFIX,
    LOCK,
    OWNERSHIP,
    PUBLIC_ACCESS_BLOCK,
    SETTINGS,
    Acl,
    Grant,
    SourceSettings,
    read_acl,
    read_settings,
)
from api.protocols.s3.formats.headers import NEW_BUCKET_DEFAULTS_HEADER
from api.protocols.s3.formats.locks import write_configuration
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.operations import OPERATIONS
from cluster.errors import Corrupt, Refused
from cluster.text import human_bytes
from metaraft.protocol.iam.model import ALL_USERS
from metaraft.protocol.locks import BucketLock
from trilith._client.http import decode, http_status_of
from trilith._client.paths import bucket_path
from trilith._protocol.schema import QuotaList

type Versioning = Literal["", "Enabled", "Suspended"]
"""The versioning state of a bucket, as S3 reports it. It is empty until versioning is first enabled."""

_NOT_OVERWRITTEN_MESSAGE = (
    "the source has a different value, but the setting was changed in this cluster and is not overwritten"
)

_LOCK_WITHOUT_DEFAULT_RETENTION = write_configuration(BucketLock())
"""The configuration that enables object lock without a default retention."""

_UNSUPPORTED = frozenset(
    name for each in OPERATIONS if each.method == "PUT" and each.support == "not implemented" for name in each.query
)


def get_versioning(client: S3Client, bucket: str) -> Versioning | None:
    """Return the versioning state of a bucket, or None if the bucket does not exist."""
    try:
        status = client.get_xml(s3_path(bucket), {"versioning": ""}).value("Status")
    except Refused as error:
        if error.code == "NoSuchBucket":
            return None
        raise
    return "Enabled" if status == "Enabled" else "Suspended" if status == "Suspended" else ""


def set_versioning(client: S3Client, bucket: str, state: Versioning) -> None:
    """Enable or suspend versioning."""
    document = xml.document("VersioningConfiguration", [xml.element("Status", state)])
    client.send_bytes("PUT", s3_path(bucket), document, {"versioning": ""}).body()


class SettingsCopier:
    """Copies bucket settings from the source. A document that this cluster has rejected is not sent again until it
    changes."""

    def __init__(self, source: S3Client, target: S3Client, record: ImportRecord) -> None:
        self._source = source
        self._target = target
        self._record = record
        self._refused: dict[tuple[str, str], tuple[bytes, str]] = {}
        self._inventories: dict[str, bytes] = {}
        self.differences: dict[str, None] = {}
        """The differences in behaviour that applications may notice after the migration, for all buckets read so
        far."""

    def _read_source_settings(self, bucket: str) -> SourceSettings:
        """Read a bucket's settings at the source. If the source allows every origin by default, add an equivalent CORS
        rule."""
        found = read_settings(self._source, bucket)
        if is_open := found.is_open and not behaviour.allows_every_origin(self._target, ""):
            found.documents["cors"] = behaviour.OPEN_CORS
        self.differences |= dict.fromkeys(
            behaviour.describe_behaviour_differences(self._source, self._target, bucket, is_open=is_open)
        )
        self.differences |= dict.fromkeys(found.differences)
        self.differences |= dict.fromkeys(self._describe_additional_expiry(bucket, found))
        return found

    def _describe_additional_expiry(self, bucket: str, found: SourceSettings) -> Iterator[str]:
        """Yield a report line if lifecycle rules that were set in this cluster can delete what the source keeps."""
        with contextlib.suppress(Refused):
            document = self._fetch_target_document(bucket, "lifecycle")
            copied = self._record.get_setting(bucket, "lifecycle")
            if document and (copied is None or copied.copy != normalize_setting("lifecycle", document)):
                _, rules = lifecycle.without_additional_expiry(document, found.documents.get("lifecycle", b""))
                yield from (
                    f"{bucket}: the lifecycle rule {rule!r} of this cluster can delete imported objects that the "
                    "source keeps, because it counts from their original dates"
                    for rule in rules
                )

    def prepare_exposure_check(
        self, bucket: str, find_non_imported_key: Callable[[], str | None]
    ) -> ExposureCheck | None:
        """Return the check for the objects that are about to be copied into a bucket, or None if it has no policy.

        If the source has changed a policy that an import has copied, the settings are copied first, so that the old
        policy does not apply to the new objects.
        """
        try:
            policy = self._fetch_target_document(bucket, "policy")
        except Refused:  # the access key may not read the policy
            return None
        if not policy:
            return None
        found = read_settings(self._source, bucket)
        wanted, block = found.documents.get("policy", b""), _source_block(found)
        block_here = self._current_setting_value(bucket, PUBLIC_ACCESS_BLOCK)
        is_changed = (normalize_setting("policy", wanted), RESTRICTS_POLICY in block) != (
            normalize_setting("policy", policy),
            RESTRICTS_POLICY in block_here,
        )
        if is_changed and self._record.get_setting(bucket, "policy") is not None:
            list(self.copy(bucket, find_non_imported_key))  # the call after the objects reports the same lines
            policy = self._fetch_target_document(bucket, "policy")
            block_here = self._current_setting_value(bucket, PUBLIC_ACCESS_BLOCK)
        here, there = anonymous_reads(bucket, policy, block_here), anonymous_reads(bucket, wanted, block)
        return ExposureCheck(self._source, bucket, here, there)

    def describe_uncopyable_settings(self, bucket: str) -> Iterator[str]:
        """Yield a report line for each setting of the source bucket that an import cannot copy."""
        return describe_unsupported_settings(bucket, self._read_source_settings(bucket))

    def choose_versioning(self, bucket: str, source: Versioning, current: Versioning) -> Versioning:
        """Return the versioning state that the bucket must have after it is imported. That is the source's state,
        unless somebody has set a different state in this cluster."""
        if not source or (
            current not in ("", source) and not self._may_overwrite_setting(bucket, "versioning", current)
        ):
            return current
        return source

    def switch_versioning(self, bucket: str, state: Versioning, *, is_copy: bool) -> None:
        """Set the bucket's versioning state in this cluster. With `is_copy`, record that the import set this state, so
        that a later import may change it."""
        set_versioning(self._target, bucket, state)
        if is_copy:
            self._record.set_setting(bucket, "versioning", CopiedSetting(state, state))

    def enable_object_lock(self, bucket: str) -> bool:
        """Enable object lock if the source bucket has it, and return whether both buckets now have object lock.

        `copy` sets the default retention only after the objects are copied, so that it does not apply to them. `copy`
        also reports why object lock was rejected.
        """
        try:
            if self._source.get_xml(s3_path(bucket), {LOCK: ""}).value("ObjectLockEnabled") != "Enabled":
                return False
            if not self._fetch_target_document(bucket, LOCK):
                self._target.send_bytes("PUT", s3_path(bucket), _LOCK_WITHOUT_DEFAULT_RETENTION, {LOCK: ""}).body()
        except Refused, Corrupt:
            return False
        return True

    def has_default_retention(self, bucket: str) -> bool:
        """Return whether the bucket in this cluster has a default retention."""
        return b"<DefaultRetention>" in self._fetch_target_document(bucket, LOCK)

    def copy(self, bucket: str, find_non_imported_key: Callable[[], str | None]) -> Iterator[str]:
        """Copy all settings of a bucket, and yield a report line for each setting that was not copied.

        `find_non_imported_key` returns the key of an object in this cluster that was not imported, if there is one.
        """
        find_non_imported_key = cache(find_non_imported_key)
        found = self._read_source_settings(bucket)
        if "inventory" in found.documents:
            self._inventories[bucket] = found.documents.pop("inventory")
        lacks_policy = False
        for name, setting in SETTINGS.items():
            try:
                if name in found.documents:
                    why = self._store_setting(bucket, name, found.documents[name], found, find_non_imported_key)
                elif setting.title in found.unreadable:
                    why = ""
                else:
                    why = (
                        self._remove_copied_setting(bucket, name)
                        if setting.is_removed_with_source
                        else self._describe_leftover_setting(bucket, name)
                    )
            except Refused as error:
                why = add_kms_advice(server_reason_of(error))
            if why:
                lacks_policy |= name == "policy"
                line = f"{bucket}: {setting.title}: {why}"
                yield Remark(line) if isinstance(why, Remark) else line
        if found.acl is not None:
            lacks_denial = lacks_policy and b'"Deny"' in found.documents.get("policy", b"")
            yield from self._copy_acl(
                bucket, found.acl, _source_block(found), find_non_imported_key, lacks_denial=lacks_denial
            )
        if "the quota" not in found.unreadable and (why := self._copy_quota(bucket, found.quota_bytes)):
            yield f"{bucket}: the quota of {human_bytes(found.quota_bytes)}: {why}"
        yield from _describe_omitted_parts(bucket, found)

    def copy_inventory_configurations(self) -> Iterator[str]:
        """Copy the inventory configurations that `copy` has collected. They are copied last, because they refer to
        other buckets, which must exist first."""
        for bucket in [*self._inventories]:
            yield from copy_inventories(self._target, self._record, bucket, self._inventories.pop(bucket))

    def _copy_quota(self, bucket: str, bytes_max: int) -> str:
        """Set the bucket's quota in bytes. A `bytes_max` of 0 removes a quota that an import has set. Return why the
        quota was not changed, or an empty string."""
        wanted, path = str(bytes_max or ""), f"{bucket_path(bucket)}/quota"
        if not wanted and self._record.get_setting(bucket, "quota") is None:
            return ""
        try:
            with self._target.rest_client() as client:
                quotas = decode(client.call("GET", path), QuotaList).quotas
                current = "".join(str(quota.bytes_max or "") for quota in quotas if quota.kind == "bucket")
                if self._is_setting_up_to_date(bucket, "quota", wanted, current):
                    return ""
                if not self._may_overwrite_setting(bucket, "quota", current):
                    return _NOT_OVERWRITTEN_MESSAGE
                body = json.dumps({"bytes_max": bytes_max or None}).encode()
                client.send_json("PUT", path, body).body()
        except Refused as error:
            return error.message
        self._record.set_setting(bucket, "quota", CopiedSetting(wanted, wanted))
        return ""

    def _fetch_target_document(self, bucket: str, name: str) -> bytes:
        """Return the document of a setting in this cluster, or empty bytes if it is not set. Raises Refused if access
        is denied."""
        try:
            return self._target.call("GET", s3_path(bucket), query={name: ""}).body()
        except Refused as error:
            if http_status_of(error) == "403":
                raise
            return b""

    def _current_setting_value(self, bucket: str, name: str) -> str:
        return normalize_setting(name, self._fetch_target_document(bucket, name))

    def _may_overwrite_setting(self, bucket: str, name: str, current: str) -> bool:
        copied = self._record.get_setting(bucket, name)
        if copied is not None:
            return current == copied.copy
        return current == self._default_setting_value(bucket, name) or (
            name == LOCK and current == normalize_setting(LOCK, _LOCK_WITHOUT_DEFAULT_RETENTION)
        )

    def _default_setting_value(self, bucket: str, name: str) -> str:
        """Return the value that a setting has in a new bucket of this cluster."""
        if name in DEFAULTS_WITH_ACLS:
            with contextlib.suppress(Refused):
                if (
                    self._target.call_for_headers("GET", s3_path(bucket), query={OWNERSHIP: ""}).get(
                        NEW_BUCKET_DEFAULTS_HEADER
                    )
                    == "acls"
                ):
                    return DEFAULTS_WITH_ACLS[name]
        return SETTINGS[name].default if name in SETTINGS else ""

    def _is_setting_up_to_date(self, bucket: str, name: str, wanted: str, current_value: str) -> bool:
        """Return whether a setting is already up to date. A value that no import has set is not recorded as imported,
        even if it equals the source's value."""
        copied, entry = self._record.get_setting(bucket, name), CopiedSetting(wanted, current_value)
        if wanted == current_value and copied not in (None, entry):
            self._record.set_setting(bucket, name, entry)
        return wanted == current_value or copied == entry

    def _store_setting(
        self,
        bucket: str,
        name: str,
        document: bytes,
        found: SourceSettings,
        find_non_imported_key: Callable[[], str | None],
    ) -> str:
        """Store a setting in this cluster. Return why it was not stored, or an empty string."""
        if name in _UNSUPPORTED:
            return "not supported by this cluster"
        if (refused := self._refused.get((bucket, name))) is not None and refused[0] == document:
            return refused[1]
        wanted, current = normalize_setting(name, document), self._current_setting_value(bucket, name)
        if self._is_setting_up_to_date(bucket, name, wanted, current):
            return ""
        if not self._may_overwrite_setting(bucket, name, current):
            return _NOT_OVERWRITTEN_MESSAGE
        if _can_make_objects_public(bucket, name, document, current) and (key := find_non_imported_key()) is not None:
            return _public_exposure_warning(key)
        if why := self._why_more_public_than_source(bucket, name, found, current):
            return why
        if name == "lifecycle":
            rest, rules = lifecycle.without_additional_expiry(document, self._fetch_target_document(bucket, name))
            if not current and (key := find_non_imported_key()) is not None:
                return _expiry_warning("the rules", key)
            if rules and (key := find_non_imported_key()) is not None:
                # The other rules still replace the imported ones, because the source may also have stopped deleting
                # some objects.
                why = (
                    self._store_setting(bucket, name, rest, found, find_non_imported_key)
                    if rest
                    else self._remove_copied_setting(bucket, name)
                )
                return why or _expiry_warning(f"the rules {', '.join(map(repr, rules))}", key)
        try:
            self._target.send_bytes("PUT", s3_path(bucket), document, {name: ""}).body()
        except Refused as error:
            if name != "lifecycle" or error.code != "InvalidStorageClass":
                # Remember that this cluster refused the bucket setting, unless it may be accepted later, once the
                # notification target, encryption key or user that it refers to exists.
                if name not in ("notification", "encryption", "policy"):
                    self._refused[bucket, name] = document, server_reason_of(error)
                raise
            rest, _ = lifecycle.filter_supported_rules(document, transitions=False)
            failed = self._store_setting(bucket, name, rest, found, find_non_imported_key) if rest else ""
            self._refused[bucket, name] = (
                document,
                failed or f"their transitions were left out: {server_reason_of(error)}",
            )
            return self._refused[bucket, name][1]
        # Record the setting's intended value before storing it, because a bucket policy may deny reading the setting
        # back.
        self._record.set_setting(bucket, name, CopiedSetting(wanted, wanted))
        self._record.set_setting(bucket, name, CopiedSetting(wanted, self._current_setting_value(bucket, name)))
        return ""

    def _why_more_public_than_source(self, bucket: str, name: str, found: SourceSettings, current: str) -> str:
        """Return why copying a setting would open the bucket more than it is open at the source, or an empty string."""
        policy, restricts = found.documents.get("policy", b""), RESTRICTS_POLICY in _source_block(found)
        if name == PUBLIC_ACCESS_BLOCK and RESTRICTS_POLICY in current and not restricts:
            here = self._fetch_target_document(bucket, "policy")
            if _is_policy_public(bucket, here) and normalize_setting("policy", here) != normalize_setting(
                "policy", policy
            ):
                return "it would enable a public policy that the source does not have"
        if name != "policy" or not policy:
            return ""
        block = self._current_setting_value(bucket, PUBLIC_ACCESS_BLOCK)
        if restricts and RESTRICTS_POLICY not in block and _is_policy_public(bucket, policy):
            return "the source disables this public policy with a public access block, which this cluster lacks"
        keys = (one.key for one in list_objects(self._target, bucket))
        if _is_policy_public(bucket, policy) and (
            key := find_key_private_at_source(self._source, bucket, anonymous_reads(bucket, policy, block), keys)
        ):
            return (
                f"it would make {key!r} public, but the source refuses to serve that object without a key; if it may "
                "be public, set the policy manually"
            )
        return ""

    def _describe_leftover_setting(self, bucket: str, name: str) -> str:
        """Return a report line if an imported setting remains in this cluster although the source has removed it.
        Otherwise return an empty string."""
        copied = self._record.get_setting(bucket, name)
        stays = copied is not None and copied.source and copied.copy == self._current_setting_value(bucket, name)
        return "the source has removed this setting, but it remains in this cluster" if stays else ""

    def _remove_copied_setting(self, bucket: str, name: str) -> str:
        """Delete an imported setting that the source no longer has. Return a report line if a public policy remains,
        and otherwise an empty string."""
        copied = self._record.get_setting(bucket, name)
        if copied is None and name != "policy":
            return ""
        document = self._fetch_target_document(bucket, name)
        is_copy = copied is not None and copied.copy == normalize_setting(name, document)
        if is_copy:
            self._target.call("DELETE", s3_path(bucket), query={name: ""}).body()
        if copied is not None:
            self._record.set_setting(bucket, name, None)
        if not is_copy and name == "policy" and _is_policy_public(bucket, document):
            return Remark("the source has no bucket policy, but the public policy in this cluster is kept")
        return ""

    # ---- the access control list

    def _copy_acl(
        self,
        bucket: str,
        acl: Acl,
        source_block: str,
        find_non_imported_key: Callable[[], str | None],
        *,
        lacks_denial: bool,
    ) -> Iterator[str]:
        """Copy the ACL grants to groups, such as AllUsers and AuthenticatedUsers. Yield a report line if they were not
        copied. `lacks_denial` means that the source's policy has a Deny, and was not copied."""
        to_groups = [grant for grant in acl.grants if grant[0].startswith(GROUP_URI_PREFIX)]
        try:
            if to_groups and lacks_denial:
                why = "the source limits these grants with its policy, which was not copied"
            else:
                why = self._set_acl(bucket, to_groups, source_block, find_non_imported_key)
        except Refused as error:
            why = server_reason_of(error)
        if why:
            yield f"{bucket}: its access control list: {why}"

    def _set_acl(
        self, bucket: str, grants: list[Grant], source_block: str, find_non_imported_key: Callable[[], str | None]
    ) -> str:
        """Set the group grants of a bucket's ACL in this cluster. Return why they were not set, or an empty string."""
        acl = read_acl(self._target, s3_path(bucket), {})
        wanted, current = _normalize_grants(grants), _normalize_grants(acl.grants)
        copied = self._record.get_setting(bucket, "acl")
        if not grants:
            # Reset the ACL even if it appears empty, because a public access block can hide public grants.
            if copied is not None and current in ("", copied.copy):
                self._target.call("PUT", s3_path(bucket), query={"acl": ""}, headers={"x-amz-acl": "private"}).body()
                self._record.set_setting(bucket, "acl", None)
                return ""
            return (
                "the bucket is private at the source, but remains public in this cluster"
                if GROUP_URI_PREFIX in current
                else ""
            )
        if self._is_setting_up_to_date(bucket, "acl", wanted, current):
            return ""
        if not self._may_overwrite_setting(bucket, "acl", current):
            return _NOT_OVERWRITTEN_MESSAGE
        if (key := find_non_imported_key()) is not None:
            return _public_exposure_warning(key)
        if {(ALL_USERS, "READ"), (ALL_USERS, "FULL_CONTROL")} & {*grants} and refuses_anonymous_request(
            self._source, "GET", s3_path(bucket), {"max-keys": "1"}
        ):
            return "it would let everybody list the bucket, but the source refuses to list it without a key"
        if why := self._allow_public_acls(bucket, source_block):
            return why
        headers = {"x-amz-grant-full-control": f'id="{acl.owner}"'}
        for uri, permission in grants:
            name = f"x-amz-grant-{permission.lower().replace('_', '-')}"
            headers[name] = ", ".join(filter(None, (headers.get(name), f'uri="{uri}"')))
        self._target.call("PUT", s3_path(bucket), query={"acl": ""}, headers=headers).body()
        self._record.set_setting(bucket, "acl", CopiedSetting(wanted, wanted))
        return ""

    def _allow_public_acls(self, bucket: str, source_block: str) -> str:
        """Change the public access block and the object ownership so that they allow a public ACL. In a new bucket,
        both settings prevent it. Return why they could not be changed, or an empty string."""
        block, ownership = (
            self._current_setting_value(bucket, PUBLIC_ACCESS_BLOCK),
            self._current_setting_value(bucket, OWNERSHIP),
        )
        is_blocked, is_enforced = block not in ("", source_block), ownership == SETTINGS[OWNERSHIP].default
        if is_blocked and (source_block or not self._may_overwrite_setting(bucket, PUBLIC_ACCESS_BLOCK, block)):
            return "this cluster blocks public access to the bucket"
        if is_enforced and not self._may_overwrite_setting(bucket, OWNERSHIP, ownership):
            return "the bucket's object ownership setting in this cluster disables ACLs"
        if is_blocked:
            self._target.call("DELETE", s3_path(bucket), query={PUBLIC_ACCESS_BLOCK: ""}).body()
            self._record.set_setting(bucket, PUBLIC_ACCESS_BLOCK, CopiedSetting("", ""))
        if is_enforced:
            rule = xml.group("Rule", xml.element("ObjectOwnership", "BucketOwnerPreferred"))
            document = xml.document("OwnershipControls", [rule])
            self._target.send_bytes("PUT", s3_path(bucket), document, {OWNERSHIP: ""}).body()
            self._record.set_setting(bucket, OWNERSHIP, CopiedSetting("", normalize_setting(OWNERSHIP, document)))
        return ""


def describe_unsupported_settings(bucket: str, found: SourceSettings) -> Iterator[str]:
    """Yield a report line for each of the source's settings that an import cannot copy."""
    yield from (f"{bucket}: {SETTINGS[name].title}" for name in found.documents if name in _UNSUPPORTED)
    yield from _describe_omitted_parts(bucket, found)


def _describe_omitted_parts(bucket: str, found: SourceSettings) -> Iterator[str]:
    """Yield a report line for each part of the settings that is never copied. This includes ACL grants to individual
    users, whose ids have no meaning in this cluster."""
    yield from (f"{bucket}: {line}" for line in found.left_out)
    grants = () if found.acl is None else found.acl.grants
    if to_users := [f"{permission} for {who}" for who, permission in grants if not who.startswith(GROUP_URI_PREFIX)]:
        yield f"{bucket}: ACL grants to individual users are not imported: {', '.join(to_users)}"
    for code in sorted(set(found.unreadable.values())):
        titles = ", ".join(title for title, each in found.unreadable.items() if each == code)
        line = f"{bucket}: settings that cannot be read at the source ({code}): {titles}"
        # A key that may only list and read gets this error from every bucket, even from one without settings.
        yield Remark(line) if code == "AccessDenied" else line


def _expiry_warning(rules: str, key: str) -> str:
    return (
        f"{rules} could delete objects that were not imported, such as {key!r}; if that is acceptable, "
        "set them manually"
    )


def _source_block(found: SourceSettings) -> str:
    return normalize_setting(PUBLIC_ACCESS_BLOCK, found.documents.get(PUBLIC_ACCESS_BLOCK, b""))


def _public_exposure_warning(key: str) -> str:
    return (
        f"this setting could expose objects that were not imported, such as {key!r}; if they may be public, "
        "set it manually"
    )


def _can_make_objects_public(bucket: str, name: str, document: bytes, current: str) -> bool:
    """Return whether a setting can make objects public. This includes the public access block and the object ownership,
    because they determine whether object ACLs take effect."""
    if name == PUBLIC_ACCESS_BLOCK:
        return not set(current.split()) <= set(normalize_setting(name, document).split())
    if name == OWNERSHIP:
        return current == SETTINGS[OWNERSHIP].default
    return name == "policy" and _is_policy_public(bucket, document)


def _is_policy_public(bucket: str, policy: bytes) -> bool:
    try:
        return is_public(parse_policy(policy, "bucket", bucket))
    except Refused:  # the policy is empty, or this cluster would reject it anyway
        return False


def _normalize_grants(grants: list[Grant]) -> str:
    return " ".join(sorted({f"{grantee}={permission}" for grantee, permission in grants}))


def normalize_setting(name: str, document: bytes) -> str:
    """Return a normalized value of a setting's document, which does not depend on its formatting.

    The value is empty if there is no document. For a public access block, the value lists the flags that are set.
    """
    try:
        if name == "policy":
            return json.dumps(json.loads(strip_dialect_element(document.decode())), sort_keys=True)
        root = xml.parse(document, guess_root_element(document))
    except Refused, ValueError, RecursionError:
        return document.decode(errors="replace")
    if name == PUBLIC_ACCESS_BLOCK:
        return " ".join(sorted(flag.name for flag in root.children if flag.text.strip().lower() == "true"))
    return " ".join(map(_normalize_element, root.children))  # not sorted, because the order of CORS rules matters


def _normalize_element(node: xml.Node) -> str:
    if node.name == "KMSMasterKeyID":  # compare only the key name, because ARN formats differ between stores
        return f"{node.name}({quote(node.text.replace('/', ':').rpartition(':')[2])})"
    inner = " ".join(sorted(map(_normalize_element, node.children))) if node.children else quote(node.text)
    return f"{node.name}({inner})"
