"""Fills a real MinIO with every kind of fact that a client can see."""

import hashlib
import json
import zlib
from base64 import b64encode

from api.operator.minio.admin.encryption import decrypt, encrypt
from tests.migration.stores import KEY_NAME
from tests.polling import block_until
from tests.seeded import random_bytes

FEATURES = frozenset({"versions", "encryption", "checksums", "hidden"})
"""What not every MinIO can do, or show. `encryption` needs `stores.ENCODING`. `hidden` is a key that listings omit."""

HIDDEN = "/plain/nest/inner"

_MIB = 1024 * 1024
_TEXT = b"a line of a log that compresses well\n"
_SSE = "x-amz-server-side-encryption"


def fill(store, features=FEATURES):
    """Returns the keys of the users, by a description."""
    _plain(store, features)
    _settings(store)
    if "versions" in features:
        _versions(store)
        _locks(store)
    if "encryption" in features:
        _encrypted(store)
    return _users(store)


def put(store, path, body=b"", headers=None):
    return store.must("PUT", path, None, body, headers).headers.get("x-amz-version-id")


def upload(store, path, parts, headers=None):
    query = {"uploadId": store.must("POST", path, {"uploads": ""}, headers=headers).value("UploadId")}
    listed = ""
    for number, part in enumerate(parts, 1):
        etag = store.must("PUT", path, query | {"partNumber": number}, part).headers["etag"]
        listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
    store.must("POST", path, query, f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>")


def admin(store, call, query=None, document=b"", *, sealed=False):
    body = document if isinstance(document, bytes) else json.dumps(document).encode()
    return store.must("PUT", f"/minio/admin/v3/{call}", query, encrypt(store.key[1], body) if sealed else body)


def configure(store, bucket, name, root, content):
    store.must("PUT", f"/{bucket}", {name: ""}, f"<{root}>{content}</{root}>")


def _plain(store, features):
    for bucket in ("plain", "empty", "run", "audit"):  # a cluster has folders with the last two names
        put(store, f"/{bucket}")
    put(store, "/run/supervisor.lock", b"an object")
    for size in (0, 1, 5000, 200_000, _MIB + 1):
        put(store, f"/plain/sizes/{size}", random_bytes(size))
    for key in ("ü +%&<x>.bin", "a/b/c/d", "a-b", "a0", "home/ann/own"):
        put(store, f"/plain/{key}", key)
    put(store, "/plain/folder/")
    put(store, "/plain/log.txt", _TEXT * 9000, {"content-type": "text/plain"})
    headers = {
        "content-type": "image/png",
        "cache-control": "max-age=60",
        "content-disposition": 'attachment; filename="a b.png"',
        "content-encoding": "gzip",
        "content-language": "de",
        "expires": "Thu, 01 Jan 2099 00:00:00 GMT",
        "x-amz-meta-colour": "dark red",
        "x-amz-tagging": "year=2024&kind=a%20b",
    }
    put(store, "/plain/described", b"described", headers)
    put(store, "/plain/copy", headers={"x-amz-copy-source": "/plain/described"})
    upload(store, "/plain/parts", [random_bytes(5 * _MIB), b"the end"], {"x-amz-meta-parts": "two"})
    if "checksums" in features:
        for name, digest in (("crc32", zlib.crc32(b"sum").to_bytes(4)), ("sha256", hashlib.sha256(b"sum").digest())):
            put(store, f"/plain/{name}", b"sum", {f"x-amz-checksum-{name}": b64encode(digest).decode()})
    if "hidden" in features:
        put(store, HIDDEN, b"inner")
        put(store, HIDDEN.rpartition("/")[0], b"outer")


def _settings(store):
    put(store, "/public")
    put(store, "/public/page", b"for everybody")
    policy = _policy(_rule("Allow", "GetObject", "public/*") | {"Principal": {"AWS": ["*"]}})
    store.must("PUT", "/public", {"policy": ""}, json.dumps(policy))
    put(store, "/guarded")
    for key in ("open", "closed"):
        put(store, f"/guarded/{key}", key)
    rules = _rule("Allow", "GetObject", "guarded/*"), _rule("Deny", "GetObject", "guarded/closed")
    policy = _policy(*(one | {"Principal": {"AWS": ["*"]}} for one in rules))
    store.must("PUT", "/guarded", {"policy": ""}, json.dumps(policy))
    configure(store, "plain", "tagging", "Tagging", "<TagSet><Tag><Key>team</Key><Value>shop</Value></Tag></TagSet>")
    rule = "<ID>logs</ID><Status>Enabled</Status><Filter><Prefix>log</Prefix></Filter>"
    rule += "<Expiration><Days>30000</Days></Expiration>"
    configure(store, "plain", "lifecycle", "LifecycleConfiguration", f"<Rule>{rule}</Rule>")
    admin(store, "set-bucket-quota", {"bucket": "public"}, {"quota": 100 * _MIB, "quotatype": "hard"})


def _versions(store):
    def switch(bucket, state):
        configure(store, bucket, "versioning", "VersioningConfiguration", f"<Status>{state}</Status>")

    for bucket in ("versions", "suspended"):
        put(store, f"/{bucket}")
        put(store, f"/{bucket}/null-first", b"before versioning")
        switch(bucket, "Enabled")
        for key in ("null-first", "null-between", "null-marker", "deleted", "revived"):
            put(store, f"/{bucket}/{key}", f"first {key}", {"x-amz-tagging": "age=old"})
        for key in ("deleted", "revived"):
            store.must("DELETE", f"/{bucket}/{key}")
        put(store, f"/{bucket}/revived", random_bytes(150_000))
        switch(bucket, "Suspended")
        put(store, f"/{bucket}/null-between", b"while suspended")
        store.must("DELETE", f"/{bucket}/null-marker")
    switch("versions", "Enabled")
    put(store, "/versions/null-between", b"the newest")
    ids = [put(store, "/versions/same", b"equal content") for _ in range(3)]
    store.must("DELETE", "/versions/same", {"versionId": ids[1]})
    only = put(store, "/versions/only-marker", b"gone")
    store.must("DELETE", "/versions/only-marker")
    store.must("DELETE", "/versions/only-marker", {"versionId": only})


def _locks(store):
    lock = "x-amz-object-lock"
    put(store, "/locked", headers={"x-amz-bucket-object-lock-enabled": "true"})
    put(store, "/locked/free", b"free")
    put(store, "/locked/held", b"held", {f"{lock}-legal-hold": "ON"})
    for mode in ("GOVERNANCE", "COMPLIANCE"):
        put(store, f"/locked/{mode}", mode, {f"{lock}-mode": mode, f"{lock}-retain-until-date": "2099-01-01T00:00:00Z"})
    rule = "<Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>30</Days></DefaultRetention></Rule>"
    configure(
        store,
        "locked",
        "object-lock",
        "ObjectLockConfiguration",
        f"<ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}",
    )
    put(store, "/locked/by-default", b"by default")


def _encrypted(store):
    put(store, "/secret")
    put(store, "/secret/not-encrypted", b"older than the default")
    put(store, "/secret/kms", random_bytes(70_000), {_SSE: "aws:kms", f"{_SSE}-aws-kms-key-id": KEY_NAME})
    rule = (
        "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault>"
    )
    configure(store, "secret", "encryption", "ServerSideEncryptionConfiguration", f"<Rule>{rule}</Rule>")
    for key, body in (("empty", b""), ("a<b>&ü", b"small"), ("large", random_bytes(300_000)), ("log.txt", _TEXT * 999)):
        put(store, f"/secret/{key}", body)
    upload(store, "/secret/parts", [random_bytes(5 * _MIB), b"the end"])


def _rule(effect, action, *resources):
    return {"Effect": effect, "Action": [f"s3:{action}"], "Resource": [f"arn:aws:s3:::{one}" for one in resources]}


def _policy(*rules):
    return {"Version": "2012-10-17", "Statement": rules}


def _users(store):
    def attach(policy, name, is_group="false"):
        admin(store, "set-user-or-group-policy", {"policyName": policy, "userOrGroup": name, "isGroup": is_group})

    def service_account(owner, **more):
        body = admin(store._replace(key=owner), "add-service-account", None, more, sealed=True).body
        found = json.loads(decrypt(owner[1], body))["credentials"]
        return found["accessKey"], found["secretKey"]

    block_until(lambda: store.send("GET", "/minio/admin/v3/list-canned-policies").status == 200)
    policies = {
        "most": _policy(_rule("Allow", "*", "plain/*", "versions/*"), _rule("Deny", "GetObject", "plain/sizes/*")),
        "home": _policy(_rule("Allow", "GetObject", "plain/home/${aws:username}/*")),
        "odd": _policy(
            _rule("Allow", "*", "*ked/*", "plain/${jwt:sub}/*"), {"Effect": "Allow", "Action": ["admin:ListGroups"]}
        ),
    }
    for name, policy in policies.items():
        admin(store, "add-canned-policy", {"name": name}, policy)
    users = {"app": "readwrite", "ann": "home,odd", "viewer": "readonly", "boss": "consoleAdmin", "left": "readwrite"}
    keys = {
        name: (name, "geheim für ann" if name == "ann" else f"secret-of-{name}")
        for name in (*users, "member", "paused")
    }
    for name, secret in keys.values():
        admin(store, "add-user", {"accessKey": name}, {"secretKey": secret, "status": "enabled"}, sealed=True)
    for name, policy in users.items():
        attach(policy, name)
    admin(store, "update-group-members", None, {"group": "team", "members": ["member"], "isRemove": False})
    attach("most", "team", "true")
    admin(store, "update-group-members", None, {"group": "off", "members": ["paused"], "isRemove": False})
    attach("most", "off", "true")
    admin(store, "set-group-status", {"group": "off", "status": "disabled"})
    admin(store, "set-user-status", {"accessKey": "left", "status": "disabled"})
    keys["key of a member"] = service_account(keys["member"])
    keys["limited key"] = service_account(keys["app"], policy=_policy(_rule("Allow", "GetObject", "plain/a*")))
    return keys | {"wrong secret": ("app", "another-secret")}
