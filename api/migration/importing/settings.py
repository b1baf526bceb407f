"""Copies the settings of buckets. Each setting is read at the source and stored unchanged in this cluster.

* An import replaces a setting only if it has the default of a new bucket, or still has the value that an import gave it
  (`Record`).
* While a bucket has objects that came from elsewhere, an import neither makes it public nor lets them expire.
* The report gives the reason for each setting that is kept by these rules or refused by this cluster.

Settings are compared by their values (`value_of`), because stores write the same document in different ways.
"""

import contextlib
import json
from collections.abc import Callable, Iterator
from functools import cache
from typing import Literal
from urllib.parse import quote

from api.client.http import decode, status_of
from api.client.paths import bucket_path
from api.client.s3 import S3Client, path_of, reason_of, root_of
from api.core.access.policies.document import parse as parse_policy
from api.core.access.policies.minio import as_given
from api.core.access.policies.public_access import is_public
from api.migration.importing import behaviour, lifecycle
from api.migration.importing.inventory_configurations import copy_inventories
from api.migration.importing.record import CopiedSetting, Record
from api.migration.importing.report import with_advice
from api.migration.importing.source_settings import (
    BLOCK,
    GROUPS,
    LOCK,
    OWNERSHIP,
    SETTINGS,
    WITH_ACLS,
    Acl,
    Grant,
    SourceSettings,
    read_acl,
    read_settings,
)
from api.protocols.rest.schema import QuotaList
from api.protocols.s3.formats.headers import NEW_BUCKETS
from api.protocols.s3.formats.locks import write_configuration
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.operations import OPERATIONS
from cluster.errors import Corrupt, Refused
from cluster.text import human_bytes
from metaraft.protocol.locks import BucketLock

type Versioning = Literal["", "Enabled", "Suspended"]
"""The state of versioning, in S3's words. It is empty until versioning is first enabled."""

_KEPT = "it was set or removed in this cluster, and stays so; the source has another value"

_BARE_LOCK = write_configuration(BucketLock())
"""Object lock without a default retention."""

_UNSUPPORTED = frozenset(
    name for each in OPERATIONS if each.method == "PUT" and each.support == "not implemented" for name in each.query
)


def versioning(client: S3Client, bucket: str) -> Versioning | None:
    """The state of versioning, None if there is no such bucket."""
    try:
        status = client.document(path_of(bucket), {"versioning": ""}).value("Status")
    except Refused as error:
        if error.code == "NoSuchBucket":
            return None
        raise
    return "Enabled" if status == "Enabled" else "Suspended" if status == "Suspended" else ""


def set_versioning(client: S3Client, bucket: str, state: Versioning) -> None:
    """Enable or suspend versioning."""
    document = xml.document("VersioningConfiguration", [xml.element("Status", state)])
    client.send("PUT", path_of(bucket), document, {"versioning": ""}).body()


class Settings:
    """Copies settings. A document that this cluster has refused is not sent again until it changes."""

    def __init__(self, source: S3Client, target: S3Client, record: Record) -> None:
        self._source = source
        self._target = target
        self._record = record
        self._refused: dict[tuple[str, str], tuple[bytes, str]] = {}
        self._inventories: dict[str, bytes] = {}
        self.differences: dict[str, None] = {}
        """What applications may notice after the move, for all buckets that were read."""

    def _read(self, bucket: str) -> SourceSettings:
        """The settings of the source, with a CORS rule for what the source allows without one."""
        found = read_settings(self._source, bucket)
        if is_open := found.is_open and not behaviour.allows_every_origin(self._target, ""):
            found.documents["cors"] = behaviour.OPEN_CORS
        self.differences |= dict.fromkeys(behaviour.differences(self._source, self._target, bucket, is_open=is_open))
        self.differences |= dict.fromkeys(found.differences)
        return found

    def unsupported(self, bucket: str) -> Iterator[str]:
        """What the bucket has at the source, and an import cannot copy."""
        return unsupported(bucket, self._read(bucket))

    def versioning_to_keep(self, bucket: str, source: Versioning, present: Versioning) -> Versioning:
        """The versioning state that the bucket must have after a pass. That is the source's state, unless somebody has
        set another state in this cluster."""
        if not source or (present not in ("", source) and not self._is_replaceable(bucket, "versioning", present)):
            return present
        return source

    def switch_versioning(self, bucket: str, state: Versioning, *, is_copy: bool) -> None:
        """Set the versioning state. With `is_copy`, record the state as the import's own, so that a later pass may
        change it."""
        set_versioning(self._target, bucket, state)
        if is_copy:
            self._record.set_setting(bucket, "versioning", CopiedSetting(state, state))

    def enable_lock(self, bucket: str) -> bool:
        """Enable object lock if the source has it, and return whether both stores have it then.

        `copy` sets the default retention after the objects are copied, so that it does not apply to them. It also
        reports why the lock was refused.
        """
        try:
            if self._source.document(path_of(bucket), {LOCK: ""}).value("ObjectLockEnabled") != "Enabled":
                return False
            if not self._document(bucket, LOCK):
                self._target.send("PUT", path_of(bucket), _BARE_LOCK, {LOCK: ""}).body()
        except (Refused, Corrupt):
            return False
        return True

    def retains_by_default(self, bucket: str) -> bool:
        """Whether the bucket in this cluster has a default retention."""
        return b"<DefaultRetention>" in self._document(bucket, LOCK)

    def copy(self, bucket: str, foreign_key: Callable[[], str | None]) -> Iterator[str]:
        """Copy all settings, and yield a line for each setting that was not copied.

        `foreign_key` returns the key of an object in this cluster that came from elsewhere, if there is one.
        """
        foreign_key = cache(foreign_key)
        found = self._read(bucket)
        if "inventory" in found.documents:
            self._inventories[bucket] = found.documents.pop("inventory")
        for name, setting in SETTINGS.items():
            try:
                if name in found.documents:
                    why = self._set(bucket, name, found.documents[name], foreign_key)
                elif setting.title in found.unreadable:
                    why = ""
                else:
                    why = self._withdraw(bucket, name) if setting.withdrawn else self._outlasting(bucket, name)
            except Refused as error:
                why = with_advice(reason_of(error))
            if why:
                yield f"{bucket}: {setting.title}: {why}"
        if found.acl is not None:
            block = value_of(BLOCK, found.documents.get(BLOCK, b""))
            yield from self._copy_acl(bucket, found.acl, block, foreign_key)
        if "the quota" not in found.unreadable and (why := self._copy_quota(bucket, found.quota_bytes)):
            yield f"{bucket}: the quota of {human_bytes(found.quota_bytes)}: {why}"
        yield from _left_out(bucket, found)

    def finish_pass(self) -> Iterator[str]:
        """Copy the inventory configurations that `copy` has found. They name other buckets, which must exist first."""
        for bucket in [*self._inventories]:
            yield from copy_inventories(self._target, self._record, bucket, self._inventories.pop(bucket))

    def _copy_quota(self, bucket: str, bytes_max: int) -> str:
        """Set the limit of bytes, or remove one that an import has set (0). Returns why that was not done."""
        wanted, path = str(bytes_max or ""), f"{bucket_path(bucket)}/quota"
        if not wanted and self._record.setting(bucket, "quota") is None:
            return ""
        try:
            with self._target.rest() as client:
                quotas = decode(client.call("GET", path), QuotaList).quotas
                present = "".join(str(quota.bytes_max or "") for quota in quotas if quota.kind == "bucket")
                if self._is_current(bucket, "quota", wanted, present):
                    return ""
                if not self._is_replaceable(bucket, "quota", present):
                    return _KEPT
                body = json.dumps({"bytes_max": bytes_max or None}).encode()
                client.send_json("PUT", path, body).body()
        except Refused as error:
            return error.message
        self._record.set_setting(bucket, "quota", CopiedSetting(wanted, wanted))
        return ""

    def _document(self, bucket: str, name: str) -> bytes:
        """A setting in this cluster, empty if there is none. Raises Refused if it may not be read."""
        try:
            return self._target.call("GET", path_of(bucket), query={name: ""}).body()
        except Refused as error:
            if status_of(error) == "403":
                raise
            return b""

    def _present(self, bucket: str, name: str) -> str:
        return value_of(name, self._document(bucket, name))

    def _is_replaceable(self, bucket: str, name: str, present: str) -> bool:
        copied = self._record.setting(bucket, name)
        if copied is not None:
            return present == copied.copy
        return present == self._default(bucket, name) or (name == LOCK and present == value_of(LOCK, _BARE_LOCK))

    def _default(self, bucket: str, name: str) -> str:
        """The value of a setting in a new bucket of this cluster."""
        if name in WITH_ACLS:
            with contextlib.suppress(Refused):
                if self._target.headers("GET", path_of(bucket), query={OWNERSHIP: ""}).get(NEW_BUCKETS) == "acls":
                    return WITH_ACLS[name]
        return SETTINGS[name].default if name in SETTINGS else ""

    def _is_current(self, bucket: str, name: str, wanted: str, present: str) -> bool:
        """Whether the setting needs no change. A value that no import has set is not recorded as the import's own, even
        if it equals the source's."""
        copied, current = self._record.setting(bucket, name), CopiedSetting(wanted, present)
        if wanted == present and copied not in (None, current):
            self._record.set_setting(bucket, name, current)
        return wanted == present or copied == current

    def _set(self, bucket: str, name: str, document: bytes, foreign_key: Callable[[], str | None]) -> str:
        """Store the setting in this cluster. Returns why it was not stored, or an empty string."""
        if name in _UNSUPPORTED:
            return "not supported by this cluster"
        if (refused := self._refused.get((bucket, name))) is not None and refused[0] == document:
            return refused[1]
        wanted, present = value_of(name, document), self._present(bucket, name)
        if self._is_current(bucket, name, wanted, present):
            return ""
        if not self._is_replaceable(bucket, name, present):
            return _KEPT
        if _opens(bucket, name, document, present) and (key := foreign_key()) is not None:
            return _would_expose(key)
        # Rules that an import has set still follow the source, which may have changed them to delete less.
        if name == "lifecycle" and not present and (key := foreign_key()) is not None:
            return f"they could delete objects that were not imported, such as {key!r}; set them yourself if they may"
        try:
            self._target.send("PUT", path_of(bucket), document, {name: ""}).body()
        except Refused as error:
            if name != "lifecycle" or error.code != "InvalidStorageClass":
                if name not in ("notification", "encryption", "policy"):  # their targets, keys and users may be added
                    self._refused[bucket, name] = document, reason_of(error)
                raise
            rest, _ = lifecycle.copyable(document, transitions=False)
            failed = self._set(bucket, name, rest, foreign_key) if rest else ""
            self._refused[bucket, name] = document, failed or f"their transitions: {reason_of(error)}"
            return self._refused[bucket, name][1]
        self._record.set_setting(bucket, name, CopiedSetting(wanted, wanted))  # a policy may forbid the next read
        self._record.set_setting(bucket, name, CopiedSetting(wanted, self._present(bucket, name)))
        return ""

    def _outlasting(self, bucket: str, name: str) -> str:
        """A line if the copy of a setting stays although the source has removed the setting, else an empty string."""
        copied = self._record.setting(bucket, name)
        stays = copied is not None and copied.source and copied.copy == self._present(bucket, name)
        return "the source has removed it, and it stays in this cluster" if stays else ""

    def _withdraw(self, bucket: str, name: str) -> str:
        """Delete the copy of a setting that the source does not have. Returns a line to report if a public policy
        stays, else an empty string."""
        copied = self._record.setting(bucket, name)
        if copied is None and name != "policy":
            return ""
        document = self._document(bucket, name)
        is_copy = copied is not None and copied.copy == value_of(name, document)
        if is_copy:
            self._target.call("DELETE", path_of(bucket), query={name: ""}).body()
        if copied is not None:
            self._record.set_setting(bucket, name, None)
        if not is_copy and name == "policy" and _is_public(bucket, document):
            return "the source has none, and the public one of this cluster stays"
        return ""

    # ---- the access control list

    def _copy_acl(
        self, bucket: str, acl: Acl, source_block: str, foreign_key: Callable[[], str | None]
    ) -> Iterator[str]:
        """Copy the grants to groups, such as everybody or all users."""
        to_groups = [grant for grant in acl.grants if grant[0].startswith(GROUPS)]
        try:
            why = self._set_acl(bucket, to_groups, source_block, foreign_key)
        except Refused as error:
            why = reason_of(error)
        if why:
            yield f"{bucket}: its access control list: {why}"

    def _set_acl(
        self, bucket: str, grants: list[Grant], source_block: str, foreign_key: Callable[[], str | None]
    ) -> str:
        """Store the setting in this cluster. Returns why it was not stored, or an empty string."""
        acl = read_acl(self._target, path_of(bucket), {})
        wanted, present = _acl_value(grants), _acl_value(acl.grants)
        copied = self._record.setting(bucket, "acl")
        if not grants:
            # A public access block hides public grants, and these hidden grants must be removed too.
            if copied is not None and present in ("", copied.copy):
                self._target.call("PUT", path_of(bucket), query={"acl": ""}, headers={"x-amz-acl": "private"}).body()
                self._record.set_setting(bucket, "acl", None)
                return ""
            return "it is private at the source, and stays public in this cluster" if GROUPS in present else ""
        if self._is_current(bucket, "acl", wanted, present):
            return ""
        if not self._is_replaceable(bucket, "acl", present):
            return _KEPT
        if (key := foreign_key()) is not None:
            return _would_expose(key)
        if why := self._allow_acls(bucket, source_block):
            return why
        headers = {"x-amz-grant-full-control": f'id="{acl.owner}"'}
        for uri, permission in grants:
            name = f"x-amz-grant-{permission.lower().replace('_', '-')}"
            headers[name] = ", ".join(filter(None, (headers.get(name), f'uri="{uri}"')))
        self._target.call("PUT", path_of(bucket), query={"acl": ""}, headers=headers).body()
        self._record.set_setting(bucket, "acl", CopiedSetting(wanted, wanted))
        return ""

    def _allow_acls(self, bucket: str, source_block: str) -> str:
        """Allow a public ACL, which a new bucket's public access block and object ownership both prevent. Returns why
        these settings could not be changed, or an empty string."""
        block, ownership = self._present(bucket, BLOCK), self._present(bucket, OWNERSHIP)
        is_blocked, is_enforced = block not in ("", source_block), ownership == SETTINGS[OWNERSHIP].default
        if is_blocked and (source_block or not self._is_replaceable(bucket, BLOCK, block)):
            return "this cluster blocks public access to the bucket"
        if is_enforced and not self._is_replaceable(bucket, OWNERSHIP, ownership):
            return "the object ownership in this cluster allows none"
        if is_blocked:
            self._target.call("DELETE", path_of(bucket), query={BLOCK: ""}).body()
            self._record.set_setting(bucket, BLOCK, CopiedSetting("", ""))
        if is_enforced:
            rule = xml.group("Rule", xml.element("ObjectOwnership", "BucketOwnerPreferred"))
            document = xml.document("OwnershipControls", [rule])
            self._target.send("PUT", path_of(bucket), document, {OWNERSHIP: ""}).body()
            self._record.set_setting(bucket, OWNERSHIP, CopiedSetting("", value_of(OWNERSHIP, document)))
        return ""


def unsupported(bucket: str, found: SourceSettings) -> Iterator[str]:
    """A line for each of these settings that an import cannot copy."""
    yield from (f"{bucket}: {SETTINGS[name].title}" for name in found.documents if name in _UNSUPPORTED)
    yield from _left_out(bucket, found)


def _left_out(bucket: str, found: SourceSettings) -> Iterator[str]:
    """A line for each thing that is never copied. That includes grants to single users, whose ids mean nothing here."""
    yield from (f"{bucket}: {line}" for line in found.left_out)
    grants = () if found.acl is None else found.acl.grants
    if to_users := [f"{permission} for {who}" for who, permission in grants if not who.startswith(GROUPS)]:
        yield f"{bucket}: grants to single users in its access control list: {', '.join(to_users)}"
    for code in sorted(set(found.unreadable.values())):
        titles = ", ".join(title for title, each in found.unreadable.items() if each == code)
        yield f"{bucket}: settings that cannot be read at the source ({code}): {titles}"


def _would_expose(key: str) -> str:
    return f"it could make objects public that were not imported, such as {key!r}; set it yourself if they may be"


def _opens(bucket: str, name: str, document: bytes, present: str) -> bool:
    """Whether a setting can make objects public. The public access block and the object ownership can do so, because
    they decide whether the ACLs of objects take effect."""
    if name == BLOCK:
        return not set(present.split()) <= set(value_of(name, document).split())
    if name == OWNERSHIP:
        return present == SETTINGS[OWNERSHIP].default
    return name == "policy" and _is_public(bucket, document)


def _is_public(bucket: str, policy: bytes) -> bool:
    try:
        return is_public(parse_policy(policy, "bucket", bucket))
    except Refused:  # no policy, or one that this cluster refuses too
        return False


def _acl_value(grants: list[Grant]) -> str:
    return " ".join(sorted({f"{grantee}={permission}" for grantee, permission in grants}))


def value_of(name: str, document: bytes) -> str:
    """The value of a document, independent of its formatting, or an empty string for no document. The value of a public
    access block is the names of the flags that are set."""
    try:
        if name == "policy":
            return json.dumps(json.loads(as_given(document.decode())), sort_keys=True)
        root = xml.parse(document, root_of(document))
    except (Refused, ValueError, RecursionError):
        return document.decode(errors="replace")
    if name == BLOCK:
        return " ".join(sorted(flag.name for flag in root.children if flag.text.strip().lower() == "true"))
    return " ".join(map(_element_value, root.children))  # not sorted: the order of CORS rules matters


def _element_value(node: xml.Node) -> str:
    if node.name == "KMSMasterKeyID":  # each store has its own form of the ARN
        return f"{node.name}({quote(node.text.replace('/', ':').rpartition(':')[2])})"
    inner = " ".join(sorted(map(_element_value, node.children))) if node.children else quote(node.text)
    return f"{node.name}({inner})"
