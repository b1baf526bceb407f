"""The settings of buckets: each is read at the source and set in this cluster as it is. What this cluster refuses is
reported with its reason."""

from collections.abc import Iterator
from typing import Literal

from api.importing.client import S3Client, path_of, root_of
from api.s3.protocol import xml
from api.s3.protocol.operations import OPERATIONS
from cluster.errors import Refused

type Versioning = Literal["", "Enabled", "Suspended"]
"""As S3 shows it; empty until it is first enabled."""

_SETTINGS = {
    "ownershipControls": "object ownership",
    "publicAccessBlock": "the public access block",
    "tagging": "tags",
    "cors": "CORS rules",
    "requestPayment": "the payer of requests",
    "lifecycle": "lifecycle rules",
    "encryption": "default encryption",
    "object-lock": "object lock",
    "notification": "notifications",
    "replication": "replication",
    "website": "the website",
    "logging": "access logs",
    "policy": "the policy",
}
"""Settings by their query parameter. The policy is last: it may forbid the others."""

_GROUPS = "http://acs.amazonaws.com/groups/"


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
    """Copies settings; each document is set once, until it changes."""

    def __init__(self, source: S3Client, target: S3Client) -> None:
        self._source = source
        self._target = target
        self._known: dict[tuple[str, str], tuple[bytes, str]] = {}

    def configured(self, bucket: str) -> Iterator[tuple[str, bytes]]:
        """The query parameter and the document of each setting that the bucket has at the source."""
        for name in _SETTINGS:
            try:
                document = self._source.call("GET", path_of(bucket), query={name: ""}).body()
            except Refused as error:
                if (error.detail or {}).get("status") == "403":
                    yield name, b""
                continue  # not set, or not known there
            if name == "policy" or _has_content(document):
                yield name, document

    def unsupported(self, bucket: str) -> Iterator[str]:
        """Settings of the bucket that this release does not have."""
        for name, _ in self.configured(bucket):
            if name in _UNSUPPORTED:
                yield f"{bucket}: {_SETTINGS[name]}"

    def copy(self, bucket: str) -> Iterator[str]:
        """Copy all; yields what could not be copied."""
        configured = dict(self.configured(bucket))
        for name, document in configured.items():
            known = self._known.get((bucket, name))
            if known is None or known[0] != document:
                known = document, self._set(bucket, name, document)
                self._known[bucket, name] = known
            if known[1]:
                yield f"{bucket}: {_SETTINGS[name]}: {known[1]}"
        if "policy" not in configured and self._known.pop((bucket, "policy"), (b"", "not set"))[1] == "":
            self._target.call("DELETE", path_of(bucket), query={"policy": ""}).body()  # it may have been public
        yield from self._copy_acl(bucket, is_blocked="publicAccessBlock" in configured)

    def _set(self, bucket: str, name: str, document: bytes) -> str:
        """Why it could not be set, empty if it was."""
        if not document:
            return "the keys of the source may not read it"
        try:
            self._target.send("PUT", path_of(bucket), document, {name: ""}).body()
        except Refused as error:
            return error.message.partition(": ")[2]
        return ""

    def _copy_acl(self, bucket: str, *, is_blocked: bool) -> Iterator[str]:
        """Grants to everybody and to all users are copied; those to single users name ids of the other store."""
        try:
            grants = self._source.document(path_of(bucket), {"acl": ""}).find("AccessControlList")
        except Refused:
            return
        to_groups, others = [], 0
        for grant in () if grants is None else grants.children:
            grantee = grant.find("Grantee")
            uri = None if grantee is None else grantee.value("URI")
            if uri is not None and uri.startswith(_GROUPS):
                to_groups.append((uri, grant.value("Permission") or ""))
            elif grant.value("Permission") != "FULL_CONTROL":
                others += 1  # the owner has FULL_CONTROL
        if others:
            yield f"{bucket}: grants to {others} single users in its access control list"
        known = self._known.get((bucket, "acl"))
        if known == (str(to_groups).encode(), ""):
            return
        if not to_groups:
            if known is not None:  # what was public here must not stay so
                self._target.call("PUT", path_of(bucket), query={"acl": ""}, headers={"x-amz-acl": "private"}).body()
                del self._known[bucket, "acl"]
            return
        try:
            owner = self._target.document(path_of(bucket), {"acl": ""}).find("Owner")
            owner_id = "" if owner is None else owner.value("ID") or ""
            if not is_blocked:
                if self._blocks_public_policies(bucket):
                    yield f"{bucket}: its access control list: this cluster blocks public access to the bucket"
                    return
                self._target.call("DELETE", path_of(bucket), query={"publicAccessBlock": ""}).body()
            ownership = xml.group("Rule", xml.element("ObjectOwnership", "BucketOwnerPreferred"))
            document = xml.document("OwnershipControls", [ownership])
            self._target.send("PUT", path_of(bucket), document, {"ownershipControls": ""}).body()
            headers = {"x-amz-grant-full-control": f'id="{owner_id}"'}
            for uri, permission in to_groups:
                name = f"x-amz-grant-{permission.lower().replace('_', '-')}"
                headers[name] = ", ".join(filter(None, (headers.get(name), f'uri="{uri}"')))
            self._target.call("PUT", path_of(bucket), query={"acl": ""}, headers=headers).body()
            self._known[bucket, "acl"] = (str(to_groups).encode(), "")
        except Refused as error:
            yield f"{bucket}: its access control list: {error.message.partition(': ')[2]}"

    def _blocks_public_policies(self, bucket: str) -> bool:
        """Whether somebody has set a block here: the default one is about access control lists alone."""
        try:
            block = self._target.document(path_of(bucket), {"publicAccessBlock": ""})
        except Refused:  # there is none
            return False
        return "true" in (block.value("BlockPublicPolicy"), block.value("RestrictPublicBuckets"))


def _has_content(document: bytes) -> bool:
    try:
        root = xml.parse(document, root_of(document))
    except Refused:
        return False
    return bool(root.children)
