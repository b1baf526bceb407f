"""An application of MinIO's SDK for Python. See `test_sdks.py`."""

import hashlib
import io
import json
import os
from datetime import UTC, datetime, timedelta
from random import Random

import urllib3
from minio import Minio, S3Error
from minio import lifecycleconfig as lifecycle
from minio.commonconfig import ComposeSource, CopySource, Filter, SnowballObject, Tags
from minio.datatypes import PostPolicy
from minio.deleteobjects import DeleteObject
from minio.objectlockconfig import ObjectLockConfig
from minio.retention import Retention
from minio.sse import SseS3
from minio.sseconfig import Rule, SSEConfig
from minio.versioningconfig import VersioningConfig

BUCKET, LOCKED = "python", "python-locked"
URL = f"http://{os.environ['ADDRESS']}/{BUCKET}"
LARGE = Random(1).randbytes(6 << 20)
TOMORROW = datetime.now(UTC) + timedelta(days=1)
TAGS = Tags.new_object_tags()
TAGS["state"] = "paid"

client = Minio(os.environ["ADDRESS"], os.environ["ACCESS_KEY"], os.environ["SECRET_KEY"], secure=False)


def step(name, work):
    try:
        print(f"{name}: {work()!a}")
    except S3Error as error:
        print(f"{name}: error {error.code}")


def put(key, data=b"hello", bucket=BUCKET, **options):
    return client.put_object(bucket, key, io.BytesIO(data), len(data), **options).etag


def get(key, **options):
    return hashlib.sha256(client.get_object(BUCKET, key, **options).data).hexdigest()


def stat(key):
    found = client.stat_object(BUCKET, key)
    shown = ("x-amz-meta-", "cache-control", "x-amz-server-side-encryption")
    headers = {name.lower(): value for name, value in found.metadata.items() if name.lower().startswith(shown)}
    return found.size, found.content_type, sorted(headers.items())


def listed(prefix=None, **options):
    return [
        (one.object_name, one.size, one.is_delete_marker, sorted((one.metadata or {}).items()), one.tags)
        for one in client.list_objects(BUCKET, prefix, **options)
    ]


def snowball(folder, **options):
    files = {"a.txt": b"a", "ü" * 80: b"", "deep/large": LARGE}
    objects = [SnowballObject(f"{folder}/{key}", None, io.BytesIO(data), len(data)) for key, data in files.items()]
    client.upload_snowball_objects(BUCKET, objects, **options)
    return [get(f"{folder}/{key}") for key in files], stat(f"{folder}/a.txt")


def post():
    policy = PostPolicy(BUCKET, TOMORROW)
    policy.add_starts_with_condition("key", "/form/")
    policy.add_content_length_range_condition(1, 100)
    fields = {**client.presigned_post_policy(policy), "key": "/form/a", "file": ("a", b"posted")}
    return urllib3.request("POST", URL, fields=fields).status, get("form/a")


def preflight():
    asked = {"Origin": "https://app.example.com", "Access-Control-Request-Method": "PUT"}
    return "access-control-allow-origin" in urllib3.request("OPTIONS", f"{URL}/a", headers=asked).headers


def publish(actions, *resources, **more):
    arns = [f"arn:aws:s3:::{BUCKET}{resource}" for resource in resources]
    statement = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": actions, "Resource": arns, **more}
    client.set_bucket_policy(BUCKET, json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    return urllib3.request("GET", f"{URL}/a").status


def expire(**scope):
    rule = lifecycle.Rule("Enabled", rule_id="old", expiration=lifecycle.Expiration(days=9), **scope)
    client.set_bucket_lifecycle(BUCKET, lifecycle.LifecycleConfig([rule]))
    rules = [(one.rule_id, one.expiration.days) for one in client.get_bucket_lifecycle(BUCKET).rules]
    return rules, "x-amz-expiration" in client.stat_object(BUCKET, "a").metadata


def empty(bucket, **options):
    versions = client.list_objects(bucket, recursive=True, include_version=True)
    deletions = [DeleteObject(one.object_name, one.version_id) for one in versions]
    return [error.name for error in client.remove_objects(bucket, deletions, **options)]


step("no bucket", lambda: client.bucket_exists(BUCKET))
step("make", lambda: client.make_bucket(BUCKET))
step("refuse to make again", lambda: client.make_bucket(BUCKET))
step("buckets", lambda: [one.name for one in client.list_buckets() if one.name.startswith(BUCKET)])
step("put", lambda: put("a", content_type="text/plain", metadata={"order-no": "17"}, tags=TAGS))
step("put in parts", lambda: put("large", LARGE, part_size=5 << 20))
step("put a stream", lambda: client.put_object(BUCKET, "s", io.BytesIO(LARGE), -1, part_size=5 << 20).etag)
step("put odd keys", lambda: [put(key, b"") for key in ("odd/ä +&=?#%.txt", "folder/", "/scans/a")])
step("put with an ACL", lambda: put("acl", metadata={"x-amz-acl": "public-read"}))
step("put in a class", lambda: put("reduced", metadata={"x-amz-storage-class": "REDUCED_REDUNDANCY"}))
step("read anonymously", lambda: urllib3.request("GET", f"{URL}/acl").status)
step("get", lambda: (get("a"), get("large", offset=5, length=9), get("/scans/a"), get("scans/a"), stat("a")))
step("refuse a missing key", lambda: get("none"))
step("refuse its stat", lambda: stat("none"))
step("refuse a stat in a missing bucket", lambda: client.stat_object("missing", "a"))
step("refuse a range", lambda: get("a", offset=99))
step("copy", lambda: (client.copy_object(BUCKET, "copy", CopySource(BUCKET, "/a")).etag, stat("copy")))
step("compose", lambda: client.compose_object(BUCKET, "c", [ComposeSource(BUCKET, key) for key in "sa"]).etag)
step("snowball", lambda: snowball("plain"))
step("snowball in gzip", lambda: snowball("packed", compression=True))
step("list", lambda: (listed(), listed(recursive=True), listed("odd/", use_api_v1=True), listed("/scans/")))
step("list with metadata", lambda: listed("a", include_user_meta=True))
step("object tags", lambda: (client.set_object_tags(BUCKET, "s", TAGS), client.get_object_tags(BUCKET, "s")))
step("no object tags", lambda: (client.delete_object_tags(BUCKET, "s"), client.get_object_tags(BUCKET, "s")))
step("bucket tags", lambda: (client.set_bucket_tags(BUCKET, TAGS), client.get_bucket_tags(BUCKET)))
step("no bucket tags", lambda: (client.delete_bucket_tags(BUCKET), client.get_bucket_tags(BUCKET)))
step("presigned put", lambda: urllib3.request("PUT", client.presigned_put_object(BUCKET, "/p"), body=b"p").status)
step("presigned get", lambda: urllib3.request("GET", client.presigned_get_object(BUCKET, "p")).data)
step("form", post)
step("preflight", preflight)
step("refuse a missing policy", lambda: client.get_bucket_policy(BUCKET))
step("policy", lambda: publish(["s3:GetObject", "s3:ListBucket"], "", "/*", Sid=""))
step("policy with a sentence", lambda: publish("s3:GetObject", "/*", Sid="Let all read"))
step("policy with a spare resource", lambda: publish("s3:GetObject", "", "/*"))
step("policy with own actions", lambda: publish(["s3:GetObject", "s3:HeadBucket"], "", "/*"))
step("no policy", lambda: client.delete_bucket_policy(BUCKET))
step("expiry of all", expire)
step("expiry by prefix", lambda: expire(rule_filter=Filter(prefix="logs/")))
step("no expiry", lambda: (client.delete_bucket_lifecycle(BUCKET), client.get_bucket_lifecycle(BUCKET)))
step("no notification", lambda: (client.delete_bucket_notification(BUCKET), client.get_bucket_notification(BUCKET)))
step("no replication", lambda: client.get_bucket_replication(BUCKET))
step("encrypted", lambda: (put("secret", sse=SseS3()), get("secret"), stat("secret")))
step("encrypt all", lambda: client.set_bucket_encryption(BUCKET, SSEConfig(Rule.new_sse_s3_rule())))
step("encryption", lambda: client.get_bucket_encryption(BUCKET).rule.sse_algorithm)
step("no encryption", lambda: (client.delete_bucket_encryption(BUCKET), client.get_bucket_encryption(BUCKET)))
step("remove many", lambda: ([*client.remove_objects(BUCKET, [DeleteObject("/scans/a")])], listed("scans/")))
step("versioning", lambda: client.set_bucket_versioning(BUCKET, VersioningConfig("Enabled")))
step("versions", lambda: (put("v"), put("v", b"2"), client.remove_object(BUCKET, "v")))
step("list versions", lambda: [(key, gone) for key, _, gone, *_ in listed("v", include_version=True)])
step("refuse a missing lock", lambda: client.get_object_lock_config(BUCKET))
step("make with a lock", lambda: client.make_bucket(LOCKED, object_lock=True))
step("put locked", lambda: put("a", bucket=LOCKED, retention=Retention("GOVERNANCE", TOMORROW), legal_hold=True))
step("lock", lambda: (client.get_object_retention(LOCKED, "a").mode, client.is_object_legal_hold_enabled(LOCKED, "a")))
step("default retention", lambda: client.set_object_lock_config(LOCKED, ObjectLockConfig("GOVERNANCE", 1, "Days")))
step("no default", lambda: (client.delete_object_lock_config(LOCKED), client.get_object_lock_config(LOCKED).mode))
step("lift the hold", lambda: client.disable_object_legal_hold(LOCKED, "a"))
step("empty the locked bucket", lambda: (empty(LOCKED), empty(LOCKED, bypass_governance_mode=True)))
step("refuse to remove a full bucket", lambda: client.remove_bucket(BUCKET))
step("remove the bucket", lambda: (empty(BUCKET), client.remove_bucket(BUCKET), client.remove_bucket(LOCKED)))
