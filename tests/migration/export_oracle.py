"""Reads a store with plain S3 requests, and judges what an export has done to it. Uses no code of the export."""

import json
import re
from typing import NamedTuple

from tests.migration.exporting import BLOCK_FLAGS


class Stored(NamedTuple):
    """A version. `body` is None for a delete marker."""

    version_id: str
    body: bytes | None
    headers: tuple = ()
    tags: tuple = ()
    lock: tuple = ()


class BucketState(NamedTuple):
    """`objects` has the versions of each key, newest first. `public` has each key and content that an anonymous request
    gets, and the listings that it gets."""

    objects: dict
    public: set
    protections: set


def list_buckets(store):
    return {one.value("Name") for one in store.must("GET", "/").tree.find("Buckets").children}


def list_entries(store, bucket):
    """The key, the version id and whether it is a delete marker, for each listed version. The id is None in a store
    without versions."""
    response = store.send("GET", f"/{bucket}", {"versions": ""})
    if response.status == 501:
        response = store.must("GET", f"/{bucket}", {"list-type": "2"})
    assert (response.status, response.value("IsTruncated")) == (200, "false"), response
    entries = [one for one in response.tree.children if one.name in ("Version", "DeleteMarker", "Contents")]
    entries.sort(key=lambda one: (one.value("IsLatest") == "true", one.value("LastModified")), reverse=True)
    return [(one.value("Key"), one.value("VersionId"), one.name == "DeleteMarker") for one in entries]


def read_bucket(store, bucket, known=(), *, is_garage=False):
    """`known` has version ids by key, newest first. They are read even if the store's listing hides their key."""
    entries, objects, public = list_entries(store, bucket), {}, set()
    listed = {one[0] for one in entries}
    for key in {*known} - listed:
        if any(key.startswith(f"{one}/") for one in listed):  # MinIO does not list `a/b` if `a` exists
            current = store.send("HEAD", f"/{bucket}/{key}").headers.get("x-amz-version-id")
            for version_id in dict.fromkeys(filter(None, [current, *known[key], "null"])):
                status = store.send("HEAD", f"/{bucket}/{key}", {"versionId": version_id}).status
                entries += [(key, version_id, status == 405)] if status in (200, 405) else []
    current = store.must("GET", f"/{bucket}", {"list-type": "2"}).texts("Contents")
    folders = {key for key in current if key.endswith("/")} - {one[0] for one in entries}
    entries += [(key, None, False) for key in folders]  # SeaweedFS omits some folders from its listing of versions
    anonymous = store._replace(key=None)
    for key, version_id, is_marker in entries:
        path, which = f"/{bucket}/{key}", {} if version_id is None else {"versionId": version_id}
        if is_marker:
            objects.setdefault(key, []).append(Stored(version_id, None))
        else:
            objects.setdefault(key, []).append(_read_version(store, path, which))
            responses = [anonymous.send("GET", path), anonymous.send("GET", path, which)]
            public |= {(key, one.body) for one in responses if one.status == 200}
    if is_garage and store.send("GET", f"/{bucket}", {"website": ""}).status == 200:
        public |= {(key, versions[0].body) for key, versions in objects.items()}  # its website serves every object
    if anonymous.send("GET", f"/{bucket}", {"list-type": "2"}).status == 200:
        public.add("the listing")
    is_versioned = any(one[1] not in (None, "null") for one in entries)
    if is_versioned and anonymous.send("GET", f"/{bucket}", {"versions": ""}).status == 200:
        public.add("the listing of versions")
    return BucketState(objects, public, _read_protections(store, bucket))


def _read_version(store, path, which):
    response = store.send("GET", path, which)
    if response.status == 404 and path.endswith("/"):  # SeaweedFS stores a folder without a version id
        response = store.send("GET", path)
    assert response.status == 200, (path, which, response)
    found = response.headers
    headers = tuple(sorted(one for one in found.items() if re.match("x-amz-meta-|cache-control|content-type", one[0])))
    tags = ()
    if found.get("x-amz-tagging-count", "0") != "0":
        listed = store.must("GET", path, which | {"tagging": ""}).tree.find("TagSet").children
        tags = tuple(sorted((one.value("Key"), one.value("Value")) for one in listed))
    lock = tuple(filter(None, [found.get("x-amz-object-lock-mode")]))
    lock += ("hold",) * (found.get("x-amz-object-lock-legal-hold") == "ON")
    return Stored(which.get("versionId"), response.body, headers, tags, lock)


def _read_protections(store, bucket):
    """Each protection, with the name under which a plan must list its removal."""

    def read(name):
        response = store.send("GET", f"/{bucket}", {name: ""})
        return response.body.decode() if response.status == 200 else ""

    block, text = read("publicAccessBlock"), read("policy")
    found = {("the public access block", flag) for flag in BLOCK_FLAGS if f"<{flag}>true" in block}
    found |= {("versioning", "enabled")} if ">Enabled<" in read("versioning") else set()
    found |= {("object lock", days) for days in re.findall(r"<Days>(\d+)", read("object-lock"))}
    for one in json.loads(text)["Statement"] if text else ():
        resources = [one["Resource"]] if isinstance(one["Resource"], str) else one["Resource"]
        found |= {("the policy", resource) for resource in resources if one["Effect"] == "Deny"}
    return found


def contents(state):
    """Each key with the content of each of its versions."""
    return {(key, one.body) for key, versions in state.objects.items() for one in versions if one.body is not None}


def without_ids(objects):
    return {key: [one[1:] for one in versions] for key, versions in objects.items()}
