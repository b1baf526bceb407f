"""Copies the settings of a bucket from this cluster to the target.

A setting that is absent at the target is added. Any other change needs the owner's `Consent`. While the target's bucket
has objects that this cluster does not have, the export neither opens the bucket nor sets lifecycle rules on it.
"""

import contextlib
import json
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from api.client.s3 import S3Client, s3_path, server_reason_of
from api.core.access.policies.minio_imports import import_bucket_policy
from api.migration.exporting.exposure import list_statements, may_grant_anonymous_access
from api.migration.exporting.features import get_target_versioning
from api.migration.exporting.options import Consent
from api.migration.exporting.policies import normalize_policy
from api.migration.exporting.provenance import Provenance
from api.migration.exporting.results import ExportReport, Plan
from api.migration.exporting.stores import TargetClient, reword_message_for_export
from api.migration.exporting.wanted_settings import MINIO_SETTINGS, WantedSettings, only_denials, walk_xml_nodes
from api.migration.importing.inventory_configurations import copy_inventories
from api.migration.importing.record import CopiedSetting
from api.migration.importing.settings import Versioning, normalize_setting, set_versioning
from api.migration.importing.source_settings import (
    LOCK,
    OWNERSHIP,
    PUBLIC_ACCESS_BLOCK,
    SETTINGS,
    Grant,
    has_setting_value,
    read_acl,
    read_quota,
)
from api.protocols.s3.formats.locks import write_configuration
from api.protocols.s3.protocol import xml
from api.steward.replication.feature_trials import is_unsupported_feature_error
from cluster.errors import Corrupt, Refused
from metaraft.protocol.locks import BucketLock
from trilith._client.http import http_status_of

_REMOVABLE = (
    *(OWNERSHIP, PUBLIC_ACCESS_BLOCK, "tagging", "cors", "lifecycle"),
    *("encryption", "notification", "website", "policy"),
)

_LIFECYCLE_RESTRICTIONS = ("Prefix", "Key", "ObjectSizeGreaterThan", "ObjectSizeLessThan", "NewerNoncurrentVersions")
"""The elements that restrict a lifecycle rule. If the target drops one of them, the rule deletes more."""

_BLOCK_FLAGS = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")

_EXPIRY_WARNING = "these rules can delete the exported objects"
_UNSUPPORTED_MESSAGE = "not set, because the target does not support this setting"

_LOCK_WITHOUT_DEFAULT_RETENTION = write_configuration(BucketLock())


class _Change(NamedTuple):
    """A difference in one setting. An empty `document` removes the setting. `refusal` is the reason why the change is
    not allowed, if it is not."""

    document: bytes
    weakens: bool = False
    refusal: str = ""


class BucketSettingsExporter:
    """Brings the settings of one bucket at the target to the `wanted` values, as far as `consent` allows."""

    def __init__(
        self,
        target: TargetClient,
        wanted: WantedSettings,
        provenance: Provenance,
        consent: Consent,
        report: ExportReport,
    ) -> None:
        self._target, self._wanted, self._provenance, self._consent = target, wanted, provenance, consent
        self._bucket, self._path, self._report = consent.bucket, s3_path(consent.bucket), report
        self._record, self._store = provenance.record, wanted.store
        self._paused_lock = b""
        self._documents: dict[str, bytes] = {}  # the target's settings, as far as they have been read
        self._names = [
            name
            for name, setting in SETTINGS.items()
            if (name in wanted.documents or name in (*_REMOVABLE, LOCK))
            and (name in MINIO_SETTINGS or self._store != "minio")
            and setting.title not in wanted.unreadable
        ]

    # ---- the plan

    def add_to_plan(self, plan: Plan, *, sends_objects: bool, foreign_key: str | None) -> None:
        """Add the changes to the settings of an existing bucket to a plan. `foreign_key` is the value that `apply` is
        expected to get."""
        for name in self._names:
            change, label = self._decide(name), self._label(name)
            if change is None:
                continue
            if not change.refusal and (why := self._why_unsafe_for_foreign_objects(name, change, foreign_key)):
                plan.left_out.append(f"{self._bucket}: {SETTINGS[name].title}: {why}")
                continue
            if change.refusal and self._expires_objects(name):
                change = change._replace(refusal=f"{change.refusal}; {_EXPIRY_WARNING}")
            if not change.document:
                is_kept = bool(change.refusal) and self._consent.options.deletes
                (plan.kept if is_kept else plan.surplus).add(label, change.refusal or "not in this cluster")
            elif change.refusal:
                plan.left_out.append(f"{self._bucket}: {SETTINGS[name].title}: {change.refusal}")
            else:
                plan.changed.append(label)
            if change.weakens and not change.refusal:
                plan.weakened[label] = "is replaced" if change.document else "is removed"
        if foreign_key is not None and self._wanted.acl_grants not in ([], self._read_public_acl_grants()):
            plan.left_out.append(f"{self._bucket}: its access control list: {_describe_risk('expose', foreign_key)}")
        if sends_objects and self._wanted.has_lock and self.has_default_retention and not self._why_not_pause():
            plan.weakened.setdefault(self._label(LOCK), "has its default retention paused while objects are copied")
        if not self._why_quota_stays() and (current := self._read_quota()) != self._wanted.quota_bytes and current:
            plan.changed.append(f"the quota of {self._bucket}")
        if not self.why_not_suspend_versioning() and self._wanted.versioning != "Enabled":
            self.add_suspension_to_plan(plan, "is suspended")

    def add_suspension_to_plan(self, plan: Plan, how: str) -> None:
        """Add the suspension of versioning to a plan, if the owner of the target has enabled versioning."""
        is_provisional = self._provenance.is_provisional(self._bucket, "versioning", "Enabled")
        if get_target_versioning(self._target, self._bucket) == "Enabled" and not is_provisional:
            plan.weakened.setdefault(self._label("versioning"), how)

    # ---- before the objects are sent

    def record_defaults_of_new_bucket(self) -> None:
        """Record the settings of a bucket that the export has just created, so that it may replace them."""
        for name in _REMOVABLE if self._store == "plain" else (OWNERSHIP, PUBLIC_ACCESS_BLOCK, "encryption"):
            with contextlib.suppress(Refused):
                if name in self._names and (value := normalize_setting(name, self._fetch(name))):
                    self._provenance.record_provisional(self._bucket, name, value)
        if get_target_versioning(self._target, self._bucket) == "Enabled":
            self._provenance.record_provisional(self._bucket, "versioning", "Enabled")

    def revoke_grants(self, *, also_wanted: bool = False) -> None:
        """Revoke the grants of the target's bucket that this cluster does not have, or with `also_wanted` all grants.
        Only settings that the export may replace are changed. Deny statements stay until the policy is replaced."""
        for name, current, may_change in self._list_granting_settings(also_wanted=also_wanted):
            if may_change and name == "acl":
                self._target.call("PUT", self._path, query={"acl": ""}, headers={"x-amz-acl": "private"}).body()
            elif may_change and (rest := only_denials(current) if name == "policy" else b"") != current:
                self._write(name, rest)

    def find_unchangeable_grants(self) -> list[str]:
        """Return the titles of the settings that open the target's bucket, differ from this cluster's, and must not be
        changed."""
        return [
            SETTINGS[name].title if name in SETTINGS else "the access control list"
            for name, current, may_change in self._list_granting_settings(also_wanted=False)
            if not may_change and self._opens_bucket(name, current)
        ]

    def is_open(self) -> bool:
        """Return whether a setting of the target's bucket grants anonymous access."""
        return any(self._opens_bucket(name, one) for name, one, _ in self._list_granting_settings(also_wanted=True))

    def stays_open(self) -> bool:
        """Return whether the target's bucket grants anonymous access with a setting that has this cluster's value."""
        outdated = {name for name, _, _ in self._list_granting_settings(also_wanted=False)}
        found = self._list_granting_settings(also_wanted=True)
        return any(name not in outdated and self._opens_bucket(name, one) for name, one, _ in found)

    def _list_granting_settings(self, *, also_wanted: bool) -> Iterator[tuple[str, bytes, bool]]:
        """Yield the name and the document of each setting at the target that can grant access, and whether the export
        may replace it. Without `also_wanted`, the settings that have this cluster's value are skipped."""
        for name in ("policy", "website") if self._store == "plain" else ("policy",):
            if (current := self._fetch(name)) and (also_wanted or not self._matches(name, current)):
                yield name, current, not self._consent.why_not_replace(is_own=self._is_own(name, current))
        if (grants := self._read_public_acl_grants()) and (also_wanted or grants != self._wanted.acl_grants):
            is_own = grants == self._wanted.acl_grants or self._provenance.had_setting(self._bucket, "acl", str(grants))
            yield "acl", b"", not self._consent.why_not_replace(is_own=is_own)

    def _opens_bucket(self, name: str, current: bytes) -> bool:
        return name != "policy" or (may_grant_anonymous_access(current) and not self._restricts_public_policy())

    def remove_obstacles(self) -> None:
        """Change the settings that could interfere with the copies: outdated lifecycle rules, notification rules and
        default encryption, and the quota. `apply` later reports a setting that the target refuses to change."""
        for name in ("lifecycle", "notification", "encryption"):
            with contextlib.suppress(Refused):
                change = self._decide(name) if name in self._names else None
                if change and not change.refusal and (name == "lifecycle" or not change.document) and self._fetch(name):
                    self._apply_change(name, change._replace(document=b""))
        self._apply_quota()

    def why_not_suspend_versioning(self) -> str:
        """Return why versioning must stay enabled at the target, or an empty string."""
        if self._provenance.is_provisional(self._bucket, "versioning", "Enabled"):
            return ""
        is_own = self._provenance.had_setting(self._bucket, "versioning", "Enabled")
        return self._consent.why_not_weaken(self._label("versioning"), is_own=is_own)

    def set_versioning(self, state: Versioning, *, is_temporary: bool = False) -> bool:
        """Enable or suspend versioning at the target, and return whether the target then has that state. Before a
        suspension, the caller checks `why_not_suspend_versioning`."""
        bucket, current = self._bucket, get_target_versioning(self._target, self._bucket)
        weakens = current == "Enabled" != state and not self._provenance.is_provisional(bucket, "versioning", current)
        if state == "Enabled" and self._wanted.versioning == "Enabled":
            self._record.set_setting(bucket, "versioning", CopiedSetting(state, state))
        elif state == "Enabled" != current:
            self._provenance.record_provisional(bucket, "versioning", state)
        # Enabling versioning again also clears MinIO's list of unversioned prefixes.
        if state != current or (state == "Enabled" and is_temporary and self._store == "minio"):
            try:
                set_versioning(self._target, bucket, state)
            except Refused as error:
                if not is_unsupported_feature_error(error) and error.code != "InvalidBucketState":
                    raise
            current = get_target_versioning(self._target, bucket)
        if weakens and current == state:
            self._report.weakened[self._label("versioning")] = "was suspended" + " temporarily" * is_temporary
            if not is_temporary:
                self._record.set_setting(bucket, "versioning", CopiedSetting(state, state))
        return current == state

    @property
    def has_lock(self) -> bool:
        """Whether the target's bucket has object lock."""
        return b"Enabled" in self._fetch(LOCK)

    @property
    def has_default_retention(self) -> bool:
        """Whether the target's bucket has a default retention."""
        return _has_default_retention(self._fetch(LOCK))

    def enable_object_lock(self) -> None:
        """Enable object lock at the target if this cluster's bucket has it. `apply` later reports a refusal."""
        if self._wanted.has_lock and not self.has_lock and not self._consent.registered_as:
            with contextlib.suppress(Refused):
                self._write(LOCK, _LOCK_WITHOUT_DEFAULT_RETENTION)

    def pause_default_retention(self) -> None:
        """Remove the target's default retention if the owner has agreed, so that it does not apply to the copies.
        After an interruption, the next export sets this cluster's default retention."""
        if self._wanted.has_lock and self.has_default_retention and not self._why_not_pause():
            self._paused_lock = self._fetch(LOCK)
            self._write(LOCK, _LOCK_WITHOUT_DEFAULT_RETENTION)
            self._report.weakened[self._label(LOCK)] = "had its default retention paused while objects were copied"

    def resume_default_retention(self) -> bool:
        """Undo `pause_default_retention`, and return whether the default retention was paused."""
        if self._paused_lock:
            self._write(LOCK, self._paused_lock)
        return bool(self._paused_lock)

    def _why_not_pause(self) -> str:
        return self._consent.why_not_weaken(self._label(LOCK), is_own=self._is_own(LOCK, self._fetch(LOCK)))

    # ---- after the objects are sent

    def apply(self, foreign_key: str | None) -> Iterator[str]:
        """Copy all settings, and yield a report line for each setting that then differs.

        `foreign_key` is a key under which the target serves or keeps content that this cluster does not.
        """
        self._documents.clear()  # somebody may have changed the settings while the objects were copied
        for name in self._names:
            try:
                why = self._apply_setting(name, foreign_key)
            except Refused as error:
                is_unsupported = http_status_of(error) == "501" or error.code == "NotImplemented"
                why = _UNSUPPORTED_MESSAGE if is_unsupported else f"not changed: {server_reason_of(error)}"
            if why:
                yield f"{self._bucket}: {SETTINGS[name].title}: {why}"
        if why := self._apply_acl(foreign_key):
            yield f"{self._bucket}: its access control list: {why}"
        if why := self._apply_quota():
            yield f"{self._bucket}: the quota: {why}"

    def copy_inventory_configurations(self) -> Iterator[str]:
        """Copy the inventory configurations, and yield a report line for each that differs. They refer to other
        buckets, which must exist first."""
        if self._wanted.inventories:
            lines = copy_inventories(self._target, self._record, self._bucket, self._wanted.inventories)
            yield from map(reword_message_for_export, lines)

    def _apply_setting(self, name: str, foreign_key: str | None) -> str:
        """Copy one setting. Return why it then differs, or an empty string."""
        wanted = self._wanted.documents.get(name, b"")
        if (change := self._decide(name)) is not None:
            if change.refusal:
                what = "the target keeps a different value" if wanted else "this setting exists only at the target"
                if self._expires_objects(name):
                    self._report.expiring.append(self._bucket)
                    return f"{what}: {change.refusal}; {_EXPIRY_WARNING}"
                return f"{what}: {change.refusal}"
            if why := self._why_unsafe(name, change, foreign_key):
                return why
            self._apply_change(name, change)
        current = self._fetch(name)
        if self._matches(name, current) and current:
            self._record_value(name, wanted, current)
        elif current and name in (PUBLIC_ACCESS_BLOCK, "encryption"):
            self._provenance.record_remaining_default(self._bucket, name, normalize_setting(name, current))
            self._report.add_note(f"{self._bucket}: {SETTINGS[name].title}: the target keeps its stricter value")
        elif current and not wanted:
            return "this setting exists only at the target, which does not remove it"
        if _is_idle(name, wanted):
            return ""
        if not current:
            return "the target has accepted it, but does not show it"
        if name == "policy":
            return ""
        # A store may silently drop the elements that it does not support.
        dropped = sorted(_count_elements_with_values(wanted) - _count_elements_with_values(current))
        if name == "lifecycle" and (limits := [one for one in dropped if one in _LIFECYCLE_RESTRICTIONS]):
            self._write(name, b"")
            return (
                f"the rules were not set, because the target ignores {', '.join(limits)} and would delete more than "
                "intended"
            )
        return f"the target ignores these elements: {', '.join(dropped)}" if dropped else ""

    def _why_unsafe(self, name: str, change: _Change, foreign_key: str | None) -> str:
        """Return how a change would affect objects that this cluster does not have, or an empty string."""
        unblocks = name in (PUBLIC_ACCESS_BLOCK, OWNERSHIP) and change.weakens
        policy = self._fetch("policy") if unblocks else b""
        if may_grant_anonymous_access(policy) and not self._matches("policy", policy):
            return "not changed, because that would enable a public policy that this cluster does not have"
        return self._why_unsafe_for_foreign_objects(name, change, foreign_key)

    def _why_unsafe_for_foreign_objects(self, name: str, change: _Change, foreign_key: str | None) -> str:
        if foreign_key is None:
            return ""
        if name == "lifecycle" and change.document:
            return _describe_risk("delete", foreign_key)
        opens = name == "policy" and may_grant_anonymous_access(change.document)
        opens |= name == "website" and self._store == "plain" and bool(change.document)
        opens |= name in (PUBLIC_ACCESS_BLOCK, OWNERSHIP) and change.weakens
        return _describe_risk("expose", foreign_key) if opens else ""

    def _expires_objects(self, name: str) -> bool:
        """Return whether a setting at the target has an enabled lifecycle rule that deletes objects."""
        rules = (one for one in walk_xml_nodes(self._fetch(name)) if name == "lifecycle" and one.name == "Rule")
        return any(
            rule.value("Status") == "Enabled" and any(part.name.endswith("Expiration") for part in rule.children)
            for rule in rules
        )

    def _decide(self, name: str) -> _Change | None:
        """Compare one setting in both stores. Return None if it needs no change."""
        wanted, current = self._wanted.documents.get(name, b""), self._fetch(name)
        if self._matches(name, current) or (not current and _is_idle(name, wanted)):
            return None
        if name == LOCK and not wanted:
            return _Change(b"", refusal="object lock cannot be turned off")
        value, consent = normalize_setting(name, current), self._consent
        is_unset = not current or (name == LOCK and not _has_default_retention(current))
        if is_unset or (name == "requestPayment" and _is_idle(name, current)):
            return _Change(wanted, refusal=consent.why_not_replace(is_own=True))
        weakens, is_own = _weakens(name, current, wanted), self._is_own(name, current)
        if self._provenance.is_provisional(self._bucket, name, value):
            change = _Change(wanted)
        elif weakens:
            change = _Change(wanted, weakens, consent.why_not_weaken(self._label(name), is_own=is_own))
        else:
            why_not = consent.why_not_replace if wanted else consent.why_not_remove
            change = _Change(wanted, refusal=why_not(is_own=is_own))
        if not (change.refusal or self._provenance.is_store_default(self._bucket, name, value)):
            return change
        # Amazon S3 gives each bucket these two protections. They stay unless they prevent this cluster's settings.
        if name == "encryption" and not wanted and b">AES256<" in current:
            return None
        if name == PUBLIC_ACCESS_BLOCK and not (weakens and self._wanted.opens_bucket):
            flags = {*value.split(), *normalize_setting(name, wanted).split()}
            both = [xml.element(flag, str(flag in flags).lower()) for flag in _BLOCK_FLAGS]
            document = xml.document("PublicAccessBlockConfiguration", both)
            return None if flags == {*value.split()} else _Change(document, False, consent.why_not_replace(is_own=True))
        return change

    def _apply_change(self, name: str, change: _Change) -> None:
        self._write(name, change.document)
        if change.weakens:
            self._report.weakened[self._label(name)] = "was replaced" if change.document else "was removed"

    def _apply_acl(self, foreign_key: str | None) -> str:
        """Copy the bucket's ACL grants to groups. Return why they were not copied, or an empty string."""
        grants = self._wanted.acl_grants
        if not grants:
            return ""
        if self._read_public_acl_grants() != grants:
            if foreign_key is not None:
                return _describe_risk("expose", foreign_key)
            if not self._matches("policy", self._fetch("policy")):
                return "the policy may limit these grants, and differs at the target"
            try:
                acl = read_acl(self._target, self._path, {})
                if why := self._consent.why_not_replace(is_own=not acl.grants):
                    return why
                headers = {"x-amz-grant-full-control": f'id="{acl.owner}"'}
                for uri, permission in grants:
                    name = f"x-amz-grant-{permission.lower().replace('_', '-')}"
                    headers[name] = ", ".join(filter(None, (headers.get(name), f'uri="{uri}"')))
                self._target.call("PUT", self._path, query={"acl": ""}, headers=headers).body()
            except Refused as error:
                return server_reason_of(error)
        self._record.set_setting(self._bucket, "acl", CopiedSetting(str(grants), str(grants)))
        return "" if self._read_public_acl_grants() == grants else "the target ignores the grants"

    def _apply_quota(self) -> str:
        """Copy the bucket's quota in bytes. Return why it then differs, or an empty string."""
        wanted = self._wanted.quota_bytes
        if "the quota" in self._wanted.unreadable:
            return ""
        if self._store == "plain":
            return "quotas cannot be set through the S3 API" if wanted else ""
        try:
            if (current := self._read_quota()) != wanted:
                if why := self._why_quota_stays():
                    return f"the target keeps its quota of {current:,} bytes: {why}"
                quota = {"quota": wanted, "size": wanted, "quotatype": "hard"}
                self._target.call_admin("PUT set-bucket-quota", json.dumps(quota).encode(), bucket=self._bucket)
        except Refused as error:
            return error.message
        self._record.set_setting(self._bucket, "quota", CopiedSetting(str(wanted), str(wanted)) if wanted else None)
        return ""

    def _why_quota_stays(self) -> str:
        current = self._read_quota()
        is_own = not current or self._provenance.had_setting(self._bucket, "quota", str(current))
        why_not = self._consent.why_not_replace if self._wanted.quota_bytes else self._consent.why_not_remove
        return why_not(is_own=is_own)

    # ---- single requests

    def _label(self, name: str) -> str:
        return f"{SETTINGS[name].title if name in SETTINGS else name} of {self._bucket}"

    def _fetch(self, name: str) -> bytes:
        if name not in self._documents:
            self._documents[name] = fetch_target_setting(self._target, self._bucket, name)
        return self._documents[name]

    def _read_quota(self) -> int:
        with contextlib.suppress(Refused):  # the access key may not be allowed to call the admin API
            return 0 if self._store == "plain" else read_quota(self._target, self._bucket)
        return 0

    def _read_public_acl_grants(self) -> list[Grant]:
        return [] if self._store == "minio" else read_public_acl_grants(self._target, self._bucket)

    def _restricts_public_policy(self) -> bool:
        """Return whether the target is known to ignore a public policy, because of the public access block."""
        block = self._fetch(PUBLIC_ACCESS_BLOCK) if self._store == "trilith" else b""
        return "RestrictPublicBuckets" in normalize_setting(PUBLIC_ACCESS_BLOCK, block)

    def _matches(self, name: str, current: bytes) -> bool:
        """Return whether the target's document `current` has the wanted value. A store may reformat a document."""
        wanted = self._wanted.documents.get(name, b"")
        with contextlib.suppress(ValueError):
            if name == "policy" and normalize_policy(json.loads(wanted)) == normalize_policy(json.loads(current)):
                return True
        entry = CopiedSetting(normalize_setting(name, wanted), normalize_setting(name, current))
        return entry.source == entry.copy or (bool(current) and self._record.get_setting(self._bucket, name) == entry)

    def _is_own(self, name: str, current: bytes) -> bool:
        is_translated = name == "policy" and self._store == "minio"
        imported = normalize_setting(name, import_bucket_policy(current, self._bucket)[0]) if is_translated else None
        is_equal = self._matches(name, current)
        return is_equal or self._provenance.had_setting(self._bucket, name, normalize_setting(name, current), imported)

    def _write(self, name: str, document: bytes) -> None:
        """Store a setting at the target, or remove it if `document` is empty."""
        self._documents.pop(name, None)
        if document:
            self._target.send_bytes("PUT", self._path, document, {name: ""}).body()
            self._record_value(name, document, document)  # a policy may deny reading the setting back
            self._record_value(name, document, self._fetch(name))
            return
        if name == "notification":
            self._target.send_bytes("PUT", self._path, xml.document("NotificationConfiguration", []), {name: ""}).body()
        else:
            self._target.call("DELETE", self._path, query={name: ""}).body()
        self._record.set_setting(self._bucket, name, CopiedSetting("removed", ""))

    def _record_value(self, name: str, sent: bytes, stored: bytes) -> None:
        entry = CopiedSetting(normalize_setting(name, sent), normalize_setting(name, stored))
        self._record.set_setting(self._bucket, name, entry)


def fetch_target_setting(target: S3Client, bucket: str, name: str) -> bytes:
    """Return the document of a setting at the target, or empty bytes if it is not set. Raises Refused if access is
    denied. For an unset setting, some stores respond with an empty document or with a listing."""
    try:
        document = target.call("GET", s3_path(bucket), query={name: ""}).body()
    except Refused as error:
        if http_status_of(error) == "403":
            raise
        return b""
    return document if has_setting_value(document) else b""


def read_public_acl_grants(target: S3Client, bucket: str) -> list[Grant]:
    """Return the grants of a bucket's ACL to everybody, or to all users of the store."""
    with contextlib.suppress(Refused, Corrupt):  # not every store has ACLs
        return sorted(one for one in read_acl(target, s3_path(bucket), {}).grants if "/global/" in one[0])
    return []


def _is_idle(name: str, document: bytes) -> bool:
    """Return whether a setting is absent or has the value of a new bucket in this cluster."""
    return normalize_setting(name, document) in ("", SETTINGS[name].default)


def _has_default_retention(document: bytes) -> bool:
    return any(node.name == "Mode" and node.text.strip() for node in walk_xml_nodes(document))


def _weakens(name: str, current: bytes, wanted: bytes) -> bool:
    """Return whether replacing the document `current` by `wanted` may weaken a protection of the bucket."""
    if name == PUBLIC_ACCESS_BLOCK:
        return not {*normalize_setting(name, current).split()} <= {*normalize_setting(name, wanted).split()}
    if name == "policy":
        try:
            before, after = ({*map(normalize_policy, list_statements(only_denials(one)))} for one in (current, wanted))
        except ValueError, LookupError, TypeError:
            return True
        return not before <= after
    if name == OWNERSHIP:
        return _is_idle(name, current)  # the default disables ACLs
    return name in (LOCK, "encryption", "requestPayment")


def _describe_risk(verb: str, key: str) -> str:
    return (
        f"not set, because that could {verb} content that only the target has, such as {key!r}; "
        "remove that content and export again, or change the setting at the target yourself"
    )


def _count_elements_with_values(document: bytes) -> Counter[str]:
    """Count the XML elements that have a value, by element name."""
    return Counter(node.name for node in walk_xml_nodes(document) if node.text.strip() not in ("", "false", "NONE"))
