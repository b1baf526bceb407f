"""Reads all that clients can see of a store, and compares two readings. A reading changes nothing, and is valid JSON.

What docs/reference/minio.md lists as a difference is left out: the checksum that Trilith adds, the milliseconds in a
listing of objects, the dates of buckets, signed requests to a public bucket, and the text of a policy with a Deny.
"""

import hashlib
import re
from datetime import datetime

from tests.migration.filling import HIDDEN

_SETTINGS = ("versioning", "tagging", "lifecycle", "object-lock", "encryption", "notification")
_HEADERS = re.compile(
    r"content-.*|cache-control|expires|etag|last-modified|"
    r"x-amz-(meta-.*|object-lock-.*|server-side-encryption(-aws-kms-key-id)?|checksum-(crc32c?|sha.*)|expiration)"
)
_TRIED = (
    "/plain/a0",
    "/plain/absent",
    "/plain/sizes/1",
    "/plain/home/ann/own",
    "/versions/revived",
    "/secret/kms",
    "/locked/held",
)


def read_facts(store, keys):
    """The facts by their names. `keys` is the result of `fill`."""
    buckets = [one.value("Name") for one in store.must("GET", "/").tree.find("Buckets").children]
    facts = {"buckets": buckets, HIDDEN: _content(store.send("GET", HIDDEN))}
    for bucket in buckets:
        facts |= _settings(store, bucket) | _objects(store, bucket)
    for name in ("most", "odd"):
        found = store.send("GET", "/minio/admin/v3/info-canned-policy", {"name": name})
        facts[f"policy {name}"] = sorted(re.findall(r'"([^"]+)"', found.body.decode())) if _exists(found) else None
    group = store.send("GET", "/minio/admin/v3/group", {"group": "off"})
    facts["group"] = _exists(group) and group.json["status"]
    for name, key in (keys | {"anonymous": None}).items():
        facts |= {f"{name} may {what}": may for what, may in _permissions(store._replace(key=key), buckets)}
    return facts


def differences(old, new):
    """The facts that differ, each with both values."""
    return {name: (old.get(name), new.get(name)) for name in old | new if old.get(name) != new.get(name)}


def _settings(store, bucket):
    facts = {}
    for name in _SETTINGS:
        response = store.send("GET", f"/{bucket}", {name: ""})
        facts[f"/{bucket}?{name}"] = _leaves(response.tree) if _exists(response) else []
    policy = store.send("GET", f"/{bucket}", {"policy": ""})
    quota = store.send("GET", "/minio/admin/v3/get-bucket-quota", {"bucket": bucket})
    facts[f"/{bucket}?policy"] = _exists(policy) and (b"Deny" in policy.body or policy.json)
    facts[f"/{bucket}?quota"] = _exists(quota) and (quota.json.get("size") or quota.json["quota"])
    return facts


def _exists(response):
    assert response.status in (200, 404, 501), response
    return response.status == 200


def _leaves(node, path=""):
    found = [leaf for one in node.children for leaf in _leaves(one, f"{path}/{one.name}")]
    return sorted(found) or [f"{path}={node.text}"] * (node.text.strip() not in ("", "false"))


def _objects(store, bucket):
    current = _listed(store.must("GET", f"/{bucket}", {"list-type": "2"}), bucket)
    facts = {f"/{bucket}/{one.value('Key')} listed": _entry(one, "seconds") for one in current}
    for one in _listed(store.must("GET", f"/{bucket}", {"versions": ""}), bucket):
        path, version = f"/{bucket}/{one.value('Key')}", one.value("VersionId")
        order = facts.setdefault(f"{path} {one.name}", [])
        order.append([version, one.value("IsLatest"), *_entry(one)])
        if one.name != "DeleteMarker":
            found = _version(store, path, {"versionId": version})
            facts |= {f"{path} #{len(order)} {name}": value for name, value in found.items()}
    return facts


def _listed(response, bucket):
    assert response.value("IsTruncated") == "false"
    return [one for one in response.tree.children if one.find("Key") and f"/{bucket}/{one.value('Key')}" != HIDDEN]


def _entry(node, unit="milliseconds"):
    return [_time(node.value("LastModified"), unit), node.value("ETag") or "", int(node.value("Size") or 0)]


def _time(text, unit="milliseconds"):
    return datetime.fromisoformat(text).isoformat(timespec=unit)


def _version(store, path, query):
    response = store.must("GET", path, query, headers={"x-amz-checksum-mode": "ENABLED"})
    facts = {name: text for name, text in response.headers.items() if _HEADERS.fullmatch(name)}
    facts.pop("content-security-policy", None)
    for name, text in facts.items():
        facts[name] = _time(text) if name.endswith("-date") else re.sub("^arn:aws:kms:(.*:key/)?", "", text)
    if "-" in facts.get("etag", ""):
        facts["first part"] = _content(store.must("GET", path, query | {"partNumber": "1"}))
    tags = store.send("GET", path, query | {"tagging": ""})
    return facts | {"body": _content(response), "tags": _leaves(tags.tree) if _exists(tags) else []}


def _content(response):
    return hashlib.sha256(response.body).hexdigest() if response.status < 300 else response.status


def _permissions(store, buckets):
    def may(*request):
        response = store.send(*request)
        assert response.status < 500, response
        return response.status not in (401, 403)

    for path in (
        *_TRIED,
        "/guarded/open",
        "/guarded/closed",
        *["/public/page", "/public/absent"] * (store.key is None),
    ):
        if (bucket := path.split("/")[1]) in buckets:
            yield f"read {path}", may("GET", path)
            yield f"list {bucket}", may("GET", f"/{bucket}", {"list-type": "2"})
    if "plain" in buckets:
        yield "write", may("PUT", "/plain/absent", {"partNumber": "1", "uploadId": "absent"}, b"x")
        yield "delete", may("DELETE", "/plain/absent")
        yield "read a policy", may("GET", "/plain", {"policy": ""})
    if store.key:
        yield "list groups", may("GET", "/minio/admin/v3/groups")
