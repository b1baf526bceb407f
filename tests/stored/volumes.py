"""The volumes that `trilith server` of each release from number 4 on left after SIGTERM, and a check of their contents.

`record.py` made them. The archives have all files unchanged, so `cluster.toml` of four folders has absolute paths, such
as below `/tmp/four/volume-4`. Each folder was a file system of its own.
"""

import json
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import urlsplit

import pytest
import requests
from botocore.exceptions import ClientError

from tests.stored import make, unpack
from tests.stored.contents import read_by_s3
from tests.stored.make import client_at
from tests.stored.releases import RELEASES

ROOT = ("shop", "the-secret-of-shop")
VARIABLES = {"MINIO_ROOT_USER": ROOT[0], "MINIO_ROOT_PASSWORD": ROOT[1]}

READER = ("READERSKEY", "the-secret-of-reader")
"""A key of the IAM user `reader`, whose policy allows only reading the objects of `photos`."""

DOMAIN = "s3.shop.example"
"""The value of `s3.domains`, which `trilith settings set` stored."""

_BLOCK = Random(4).randbytes(1001)
OBJECTS = {"inline": b"inline", "packed": 20 * _BLOCK, "file": 1100 * _BLOCK, "encrypted": 5 * _BLOCK}
"""The bucket `photos`. The key `k` of the bucket `versions` has the first three as its versions."""

*OLDER, NEWEST = range(4, len(RELEASES) + 1)
"""The numbers of the releases that have volumes."""

GROWING = range(6, NEWEST + 1)
"""The numbers of the releases that also have a volume that was stopped while it grew from one folder to four."""


def name_of(count: int, release: int) -> str:
    """The name of the archive and of the contents file, for the volume of `count` folders of a release's number."""
    return f"volume-{release}-{ {1: 'one-folder', 4: 'four-folders'}[count] }"


def unpack_volume(count: int, parent: Path, release: int = NEWEST) -> list[Path]:
    """Unpack the volume of `count` folders into `parent`, and return the folders `d1`, `d2`, ..."""
    unpack(name_of(count, release), parent)
    return [parent / f"d{number}" for number in range(1, count + 1)]


def fill_volume(folder: str) -> None:
    """Write the contents of a volume to a running server."""
    s3, iam = make.client(folder, "s3"), make.client(folder, "iam")
    for bucket in ("photos", "versions", "open"):
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    for key, data in OBJECTS.items():
        if key == "encrypted":
            s3.put_object(Bucket="photos", Key=key, Body=data, ServerSideEncryption="AES256")
        else:
            s3.put_object(Bucket="photos", Key=key, Body=data, Tagging="colour=blue", Metadata={"kind": key})
            s3.put_object(Bucket="versions", Key="k", Body=data)
    s3.put_object(Bucket="versions", Key="gone", Body=b"gone")
    s3.delete_object(Bucket="versions", Key="gone")
    s3.put_object(Bucket="open", Key="k", Body=b"public")
    make.Cluster(folder).json("PUT", "/buckets/open/access", {"access": "public-read"})
    read = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/*"}
    document = json.dumps({"Version": "2012-10-17", "Statement": [read]})
    policy = iam.create_policy(PolicyName="read-photos", PolicyDocument=document)["Policy"]
    iam.create_user(UserName="reader")
    iam.attach_user_policy(UserName="reader", PolicyArn=policy["Arn"])
    given = {"access_key": READER[0], "secret_key": READER[1]}
    make.Cluster(folder, "operator").json("POST", "/users/reader/keys", given)


def read_volume(endpoint: str, root: tuple[str, str] = ROOT) -> dict[str, Any]:
    """All buckets, versions and IAM entities, in the form of the contents file."""
    return read_by_s3(client_at(endpoint, "s3", root), client_at(endpoint, "iam", root))


def verify_contents(name: str, endpoint: str, root: tuple[str, str] = ROOT) -> None:
    """Assert that the server at the URL `endpoint` has exactly what a contents file has. Changes nothing."""
    recorded = json.loads(Path(__file__).with_name(f"{name}.json").read_text())
    found = read_volume(endpoint, root)
    for call in recorded | found:
        assert found.get(call) == recorded.get(call), f"{call}: {found.get(call)}, but recorded {recorded.get(call)}"


def verify_volume(count: int, endpoint: str, release: int = NEWEST) -> None:
    """Assert that the server has the contents, the user and the setting of that volume. Changes nothing."""
    verify_contents(name_of(count, release), endpoint)
    verify_user_and_setting(endpoint)


def verify_user_and_setting(endpoint: str) -> None:
    """Assert that `READER` has exactly its permissions, and that the server serves `DOMAIN`. Changes nothing."""
    reader = client_at(endpoint, "s3", READER)
    for key, data in OBJECTS.items():
        assert reader.get_object(Bucket="photos", Key=key)["Body"].read() == data, key
    with pytest.raises(ClientError, match="AccessDenied"):
        reader.get_object(Bucket="versions", Key="k")
    assert serves_domain(endpoint), f"s3.domains lacks {DOMAIN}"


def serves_domain(endpoint: str) -> bool:
    """Whether the server takes the name of the public bucket `open` from a Host header below `DOMAIN`."""
    host = f"open.{DOMAIN}:{urlsplit(endpoint).port}"
    return requests.get(f"{endpoint}/k", headers={"host": host}, timeout=60).content == b"public"
