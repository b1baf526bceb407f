"""Fills a cluster with all kinds of data and packs its folder, to test that later releases can open it.

`cluster-1.tar.xz` was made by the program of commit 4288a60 (format 1, level 1) and this script as of commit 85d87fb,
which imports that program's modules. Its files (`git archive 4288a60`) were in /tmp/4288a60:

    export PYTHONPATH=/tmp/4288a60
    .venv/bin/trilith up /tmp/old --detach --members 1 --chunkds 1 --port 0 --admin-port 0
    .venv/bin/python tests/stored/make.py fill /tmp/old
    .venv/bin/trilith down /tmp/old
    .venv/bin/python tests/stored/make.py pack /tmp/old tests/stored/cluster-1.tar.xz

`owners-1.tar.xz` was made by the same program, started as `python -c 'from cluster.cli.main import main; main()'` in
its folder, and this script's `owners` instead of `fill`, without PYTHONPATH.

`cluster-2.tar.xz` (format 1, level 2) was made by the program of commit bb3c8c7 and the first version of this script
that has `fill-2`. In a checkout of bb3c8c7, with this folder in place of its `tests/stored`:

    .venv/bin/trilith up /tmp/old --detach --members 1 --chunkds 3 --apis 1 --port 0 --admin-port 0
    .venv/bin/python -m tests.stored.make fill-2 /tmp/old
    .venv/bin/trilith down /tmp/old
    .venv/bin/python -m tests.stored.make pack /tmp/old tests/stored/cluster-2.tar.xz
    .venv/bin/trilith up /tmp/old --detach
    .venv/bin/python -m tests.stored.contents /tmp/old > tests/stored/contents-2.json

`make_3.py`, `record.py` and `record_sites.py` made the later ones, each as of the commit that added its archive.
`set_hashes.py` says how the set hashes of all clusters were recorded.

The keys in them are used only by these clusters. The constants below describe what the functions write.
"""

import http.client
import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

import botocore.session
from botocore.config import Config

from chaos.harness.signing import Signer

PROGRAM = os.environ.get("RECORDED_PROGRAM") or str(Path(sys.executable).with_name("trilith"))
"""The `trilith` of the release that is being recorded."""

LONG = "".join(f"line {number}\n" for number in range(20_000)).encode()
"""Too long for an inline object."""

OBJECTS = {
    ("default", "small"): b"small",
    ("default", "dir/ä b+c.txt"): b"\xc3\xa4",
    ("default", "long"): LONG,
    ("default", "copy of long"): LONG,
    ("default", "assembled"): LONG,
    ("versions", "k"): b"third",
}
VERSIONS = {"k": 3, "gone": 2}
"""The number of versions and delete markers of each key in the bucket `versions`."""

UNFINISHED = "unfinished"
"""The key of an unfinished upload to `default` with one part, `LONG`."""

TAGS = {"colour": "blue"}

IN_EUROPE = b"<CreateBucketConfiguration><LocationConstraint>EU</LocationConstraint></CreateBucketConfiguration>"
"""The body of a request that needs level 2."""

ACCESS_KEY, SECRET_KEY = "ALICESKEY", "the-secret-of-alice"
"""A key of the user alice, who has a second one and owns no bucket."""

OWNERS = {"ann": ("ANNSKEY", "the-secret-of-ann"), "ben": ("BENSKEY", "the-secret-of-ben")}
"""The users of `owners` with their keys. Each has a bucket of its name, with that name in the object `k`."""

APPLICATION = ("APPLICATIONKEY", "the-secret-of-application")
"""A key of the user `application` of `fill_2`, whose only right is to read `shared/reports/`."""

INACTIVE = ("INACTIVEAPPLICATIONKEY", "the-secret-of-no-use")
"""A key of the same user that is switched off."""

CAROL = ("CAROLSKEY", "the-secret-of-carol")
"""A key of the IAM user carol. Her group may read `shared`, and she may list it and assume the role `writer`."""

CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "the key of the customer, 32 long"}
"""The arguments for objects whose keys begin with `sse-c`."""

GIVEN_IDS = {
    "inline": "0b1f7e5c-93f4-4a4e-8d57-1f0e2a6c9b11",
    "chunk": "3HL4kqtJlcpXroDTDmJ.rmSpXd3dIbrHY",
    "assembled": "00000000000000070123456789abcdef",
    "marker": "7c2d9a40-5b1e-4f63-a8c7-d3e4f5a6b7c8",
    "null": "null",
}
"""The keys of the bucket `originals` from level 5 on, each with the id that one of its versions was given."""

EXPIRING = [f"{number:02}" for number in range(40)]
"""The keys of the bucket `expiring` from level 6 on. An unfinished lifecycle scan has expired some of them."""


class Cluster:
    """Sends requests with the root key. Each must succeed, or fail with the status `refused`."""

    def __init__(self, folder: str, port: str = "object") -> None:
        key = json.loads(Path(folder, "credentials.json").read_text())
        endpoint = json.loads(Path(folder, "endpoints.json").read_text())[port]
        self._address = urlsplit(endpoint).netloc
        self._bearer = f"Bearer {key['access_key']}:{key['secret_key']}"
        self._signer = Signer(key["access_key"], key["secret_key"], self._address)

    def native(self, method: str, target: str, body: bytes = b"", *, refused: int = 0, **headers: str) -> str:
        """Send a native request; returns the body of the response."""
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        return self._send(method, target, body, refused, {"authorization": self._bearer, **sent})

    def json(self, method: str, target: str, body: Any = None) -> Any:
        """Send a native request whose body and response are JSON or empty."""
        return json.loads(self.native(method, target, b"" if body is None else json.dumps(body).encode()) or "null")

    def s3(self, method: str, target: str, body: bytes = b"", *, refused: int = 0, headers: Any = None) -> str:
        """Send an S3 request; returns the body of the response."""
        more = "".join(f"{name}: {value}\r\n" for name, value in (headers or {}).items())
        lines = (self._signer.signature_headers(method, target, body, more) + more).splitlines()
        return self._send(method, target, body, refused, dict(line.split(": ", 1) for line in lines))

    def _send(self, method: str, target: str, body: bytes, refused: int, headers: dict[str, str]) -> str:
        connection = http.client.HTTPConnection(self._address)
        connection.request(method, target, body, headers)
        response = connection.getresponse()
        text = response.read().decode(errors="replace")
        connection.close()
        expected = response.status == refused if refused else response.status < 300
        assert expected, f"{method} {target}: {response.status} {text}"
        return text


def fill(folder: str) -> None:
    """Write objects, versions, uploads, settings and users, with some refused requests among them."""
    cluster = Cluster(folder)
    for bucket, key in (("default", "small"), ("default", "dir/ä b+c.txt"), ("default", "long")):
        cluster.native("PUT", f"/buckets/{bucket}/objects/{quote(key)}", OBJECTS[bucket, key])
    cluster.native("PUT", "/objects/copy%20of%20long", x_copy_source="default/long")
    cluster.native("PUT", "/objects/small", b"other", if_none_match="*", refused=412)
    cluster.s3("PUT", "/default/small?tagging=", _tagging())
    _uploads(cluster)
    _versions(cluster)
    cluster.s3("PUT", "/versions?tagging=", _tagging())
    cluster.s3("DELETE", "/versions", refused=409)
    cluster.s3("PUT", "/removed")
    cluster.native("PUT", "/buckets/removed/objects/k", LONG[:100_000])
    cluster.native("DELETE", "/buckets/removed/objects/k")
    cluster.s3("DELETE", "/removed")
    given = ["--access-key", ACCESS_KEY, "--secret-key-file", "-"]
    for change in (["add", "alice", *given], ["add", "bob"], ["rm", "bob"]):
        trilith(folder, "user", *change, secret_key=SECRET_KEY)
    trilith(folder, "key", "add", "alice")


def owners(folder: str) -> None:
    """Write users with a bucket each."""
    cluster = Cluster(folder)
    cluster.native("PUT", "/objects/k", b"root")
    for name, (access_key, secret_key) in OWNERS.items():
        _with_key(folder, (access_key, secret_key), "user", "add", name)
        bearer = f"Bearer {access_key}:{secret_key}"
        cluster.native("PUT", f"/buckets/{name}", authorization=bearer)
        cluster.native("PUT", f"/buckets/{name}/objects/k", name.encode(), authorization=bearer)
        cluster.native("GET", "/objects/k", authorization=bearer, refused=403)


def fill_2(folder: str) -> None:
    """Write all that `fill` and `owners` write, and the additions of level 2. Needs three disks."""
    fill(folder)
    owners(folder)
    fill_permissions(folder)
    _replace_disk(folder, "chunk-2")
    trilith(folder, "disk", "set", "chunk-3", "--weight", "50")
    trilith(folder, "bucket", "set", "versions", "--copies", "2")
    while json.loads(Cluster(folder).native("GET", "/buckets/versions/copies"))["converting"]:
        time.sleep(0.2)
    trilith(folder, "check", "--repair", "--yes")


def fill_permissions(folder: str) -> None:
    """Write ACLs, policies, bucket settings, IAM entities and keys, after `owners`."""
    _permissions(client(folder, "s3"))
    _settings(client(folder, "s3"))
    _iam_entities(client(folder, "iam"))
    _keys(folder)


def client(folder: str, service: str, key: tuple[str, ...] = ()) -> Any:
    """A botocore client of a running cluster. `key` is the root key by default, and may include a session token."""
    root = json.loads(Path(folder, "credentials.json").read_text())
    endpoint = json.loads(Path(folder, "endpoints.json").read_text())["object"]
    return client_at(endpoint, service, key or (root["access_key"], root["secret_key"]))


def client_at(endpoint: str, service: str, key: tuple[str, ...]) -> Any:
    """A botocore client of the object port at this URL."""
    session = botocore.session.Session()
    session.set_credentials(*key)
    return session.create_client(
        service, "us-east-1", endpoint_url=endpoint, config=Config(s3={"addressing_style": "path"})
    )


def _permissions(s3: Any) -> None:
    """ACLs on a bucket, on objects and on uploads; a bucket policy, ownership and a public access block."""
    ann = s3.get_bucket_acl(Bucket="ann")["Owner"]["ID"]
    shared = {"Bucket": "shared"}
    s3.create_bucket(**shared, ObjectOwnership="ObjectWriter", GrantRead=f"id={ann}")
    s3.delete_public_access_block(**shared)
    s3.put_object(**shared, Key="private", Body=b"private")
    s3.put_object(**shared, Key="public", Body=LONG, ACL="public-read", Metadata={"colour": "red"})
    s3.put_object(**shared, Key="for ann", Body=b"for ann", ChecksumAlgorithm="SHA256", ContentType="text/plain")
    s3.put_object_acl(**shared, Key="for ann", GrantRead=f"id={ann}")
    s3.put_object(**shared, Key="reports/1", Body=b"report", Tagging="year=2026")
    s3.copy_object(**shared, Key="copy", CopySource="shared/public", ACL="authenticated-read")
    for key in ("assembled", UNFINISHED):
        upload = {**shared, "Key": key}
        upload["UploadId"] = s3.create_multipart_upload(**upload, ACL="public-read")["UploadId"]
        etag = s3.upload_part(**upload, PartNumber=1, Body=LONG)["ETag"]
        if key != UNFINISHED:
            s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    s3.copy_object(**shared, Key="copy of assembled", CopySource="shared/assembled")
    s3.put_object(**shared, Key="site/index.html", Body=b"<p>by policy</p>")
    s3.put_bucket_policy(**shared, Policy=_policy("s3:GetObject", "shared/site/*", Principal="*"))
    s3.create_bucket(Bucket="closed")
    s3.put_bucket_ownership_controls(
        Bucket="closed", OwnershipControls={"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
    )
    blocks = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")
    s3.put_public_access_block(Bucket="closed", PublicAccessBlockConfiguration=dict.fromkeys(blocks, True))


def _settings(s3: Any) -> None:
    """A bucket with a region, CORS rules, tags and Requester Pays."""
    europe = {"Bucket": "europe"}
    s3.create_bucket(**europe, CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    s3.put_object(**europe, Key="k", Body=b"in Europe")
    rule = {
        "ID": "site",
        "AllowedOrigins": ["https://example.org"],
        "AllowedMethods": ["GET", "PUT"],
        "AllowedHeaders": ["x-amz-*"],
        "ExposeHeaders": ["ETag"],
        "MaxAgeSeconds": 600,
    }
    s3.put_bucket_cors(**europe, CORSConfiguration={"CORSRules": [rule]})
    s3.put_bucket_tagging(**europe, Tagging={"TagSet": [{"Key": "team", "Value": "archive"}]})
    s3.put_bucket_request_payment(**europe, RequestPaymentConfiguration={"Payer": "Requester"})


def _iam_entities(iam: Any) -> None:
    """A user, a group and a role, with managed and inline policies, a boundary and tags."""
    tags = [{"Key": "team", "Value": "archive"}]
    read = iam.create_policy(PolicyName="read", PolicyDocument=_policy("s3:GetObject", "closed/*"), Tags=tags)
    read_arn = read["Policy"]["Arn"]
    iam.create_policy_version(PolicyArn=read_arn, PolicyDocument=_policy("s3:GetObject", "shared/*"), SetAsDefault=True)
    boundary = iam.create_policy(PolicyName="boundary", PolicyDocument=_policy("*"))["Policy"]["Arn"]
    iam.create_user(UserName="caroline", Path="/staff/", PermissionsBoundary=boundary, Tags=tags)
    iam.update_user(UserName="caroline", NewUserName="carol")
    iam.put_user_policy(UserName="carol", PolicyName="list", PolicyDocument=_policy("s3:ListBucket", "shared"))
    assume = iam.create_policy(PolicyName="assume", PolicyDocument=_policy("sts:AssumeRole"))
    iam.attach_user_policy(UserName="carol", PolicyArn=assume["Policy"]["Arn"])
    iam.create_group(GroupName="readers")
    iam.attach_group_policy(GroupName="readers", PolicyArn=read_arn)
    iam.put_group_policy(GroupName="readers", PolicyName="buckets", PolicyDocument=_policy("s3:ListAllMyBuckets"))
    iam.add_user_to_group(GroupName="readers", UserName="carol")
    carol = {"AWS": iam.get_user(UserName="carol")["User"]["Arn"]}
    trust = {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": carol}],
    }
    iam.create_role(RoleName="writer", AssumeRolePolicyDocument=json.dumps(trust), Description="Writes", Tags=tags)
    iam.update_role(RoleName="writer", MaxSessionDuration=7200)
    iam.attach_role_policy(RoleName="writer", PolicyArn=read_arn)
    iam.put_role_policy(RoleName="writer", PolicyName="write", PolicyDocument=_policy("s3:PutObject", "shared/*"))
    iam.create_group(GroupName="removed")
    iam.delete_group(GroupName="removed")


def _policy(action: str, resource: str = "", **more: str) -> str:
    arn = f"arn:aws:s3:::{resource}" if resource else "*"
    statement = {"Effect": "Allow", "Action": action, "Resource": arn, **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def _keys(folder: str) -> None:
    """Keys with permissions of their own, with an expiry, and one that is inactive."""
    permissions = ("--bucket", "shared/reports/", "--permissions", "read")
    _with_key(folder, CAROL, "key", "add", "carol", "--expires", "36500d", "--description", "laptop")
    _with_key(folder, APPLICATION, "user", "add", "application", *permissions, "--email", "application@example.org")
    _with_key(folder, INACTIVE, "key", "add", "application", *permissions)
    client(folder, "iam").update_access_key(UserName="application", AccessKeyId=INACTIVE[0], Status="Inactive")


def _replace_disk(folder: str, name: str) -> None:
    """Lose a disk, wait until the metadata has it as down, and replace it."""
    trilith(folder, "process", "stop", name)
    shutil.rmtree(Path(folder, name))
    while all(disk["down_since_ms"] is None for disk in json.loads(trilith(folder, "status", "--json"))["chunkds"]):
        time.sleep(0.2)
    trilith(folder, "disk", "replace", name)


def _with_key(folder: str, key: tuple[str, str], *arguments: str) -> None:
    trilith(folder, *arguments, "--access-key", key[0], "--secret-key-file", "-", secret_key=key[1])


def trilith(folder: str, *arguments: str, secret_key: str = "") -> str:
    """Run a command on the cluster and return its output. `status` may also report a disk that is down."""
    command = [PROGRAM, *arguments, "--dir", folder]
    return subprocess.run(
        command, input=secret_key, stdout=subprocess.PIPE, text=True, check="status" not in arguments
    ).stdout


def _uploads(cluster: Cluster) -> None:
    def begin(key: str) -> str:
        return str(json.loads(cluster.native("POST", f"/buckets/default/uploads?key={key}"))["upload_id"])

    assembled, aborted, unfinished = begin("assembled"), begin("aborted"), begin(UNFINISHED)
    for key, upload in (("assembled", assembled), ("aborted", aborted), (UNFINISHED, unfinished)):
        cluster.native("PUT", f"/buckets/default/uploads/{upload}/parts/1?key={key}", LONG)
    cluster.native("POST", f"/buckets/default/uploads/{assembled}?key=assembled")
    cluster.native("PUT", f"/buckets/default/uploads/{aborted}/parts/2?key=aborted", x_copy_source="default/long")
    cluster.native("DELETE", f"/buckets/default/uploads/{aborted}?key=aborted")
    cluster.native("DELETE", f"/buckets/default/uploads/{aborted}?key=aborted", refused=404)


def _versions(cluster: Cluster) -> None:
    cluster.s3("PUT", "/versions")
    cluster.native("PUT", "/buckets/versions/objects/k", b"first")
    cluster.native("PUT", "/buckets/versions/versioning", b'{"versioning": "enabled"}')
    for data in (b"second", b"third"):
        cluster.native("PUT", "/buckets/versions/objects/k", data)
    cluster.native("PUT", "/buckets/versions/objects/gone", LONG)
    cluster.native("DELETE", "/buckets/versions/objects/gone")
    cluster.native("PUT", "/buckets/versions/versioning", b'{"versioning": "suspended"}')


def _tagging() -> bytes:
    tags = "".join(f"<Tag><Key>{key}</Key><Value>{value}</Value></Tag>" for key, value in TAGS.items())
    return f"<Tagging><TagSet>{tags}</TagSet></Tagging>".encode()


def pack(folder: str, file: str) -> None:
    """Pack a cluster's folder without logs, sockets and locks. Preallocated space is packed as holes."""
    options = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--exclude=./run", "--exclude=lock.mdb"]
    subprocess.run(["tar", *options, "-C", folder, "-cJf", file, "."], check=True)


if __name__ == "__main__":
    {"fill": fill, "fill-2": fill_2, "owners": owners, "pack": pack}[sys.argv[1]](*sys.argv[2:])
