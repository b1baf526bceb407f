"""Unpacks the volumes, and asks a store for the facts that `facts.json` has."""

import hashlib
import json
import tarfile
from base64 import b64encode
from dataclasses import replace
from pathlib import Path

import msgspec
from xxhash import xxh64_intdigest

from api.client.s3 import S3Client, s3_path
from chaos.fuzz.minio_drives import unpack_xl_meta
from cluster.errors import Refused
from trilith._client.http import http_status_of

FOLDER = Path(__file__).parent

ROOT, SECRET = "old-root", "old-secret"
"""All users and keys have this secret key."""

VARIABLES = {
    "MINIO_ROOT_USER": ROOT,
    "MINIO_ROOT_PASSWORD": SECRET,
    "MINIO_KMS_SECRET_KEY": f"old-key:{b64encode(bytes(range(32))).decode()}",
}

_KEYS = (
    *("admin", "limited", "auditor", "member", "writer", "disabled", "paused", "of-former-root", "of-root"),
    *("narrow-of-root", "of-writer", "narrow-of-writer", "off-of-writer", "of-member", "of-disabled"),
)
_PATHS = ("/plain", "/plain/a", "/secret/kms", "/minio/admin/v3/groups")
_HEADERS = (
    *("content-", "cache-control", "expires", "etag", "last-modified", "x-amz-meta-", "x-amz-object-lock-"),
    *("x-amz-checksum-crc", "x-amz-checksum-sha", "x-amz-server-side-encryption"),
)


def unpack(name, folder):
    """Unpack `one-drive` or `four-drives`, and return the drives."""
    with tarfile.open(FOLDER / f"{name}.tar.xz") as archive:
        archive.extraction_filter = tarfile.fully_trusted_filter  # the other filters take most of a test's time
        archive.extractall(folder)
    return drives_in(folder)


def drives_in(folder):
    return sorted(folder.glob("d[0-9]*"))


def facts_in(folder):
    return json.loads((folder / "facts.json").read_text())


def shown_version(client, bucket, key, version_id):
    """The headers, tags and MD5 of a version; None for a delete marker."""
    path, query = s3_path(bucket, key), {"versionId": version_id}
    try:
        response = client.call("GET", path, query=query, headers={"x-amz-checksum-mode": "ENABLED"})
    except Refused as error:
        if http_status_of(error) == "405":
            return None
        raise
    shown = {name.lower(): value for name, value in response.headers.items() if name.lower().startswith(_HEADERS)}
    shown["md5"] = hashlib.md5(b"".join(response.iter_pieces())).hexdigest()
    tags = client.get_xml(path, query | {"tagging": ""}).find("TagSet").children
    return shown | {"tags": {tag.value("Key"): tag.value("Value") for tag in tags}}


def access_of_keys(access):
    """For each key, the paths that it may get."""
    allowed = {key: [] for key in _KEYS}
    for key in _KEYS:
        for path in _PATHS:
            region = "" if path.startswith("/minio/") else "us-east-1"
            with S3Client(replace(access, access_key=key, secret_key=SECRET), region=region) as client:
                try:
                    client.send_bytes("GET", path, b"", {}).body()
                    allowed[key].append(path)
                except Refused as error:
                    if http_status_of(error) != "403":
                        raise
    return allowed


def flip(file, at):
    content = bytearray(file.read_bytes())
    content[at] ^= 1
    file.write_bytes(content)


def write_earlier_format(file, minor):
    """Rewrite an `xl.meta` in a format of 2020 or 2021. Minor 0 has no inline data."""
    items, inline = unpack_xl_meta(file.read_bytes())
    raw = msgspec.msgpack.encode({"Versions": items[4::2][::-1]})
    checksum = b"\xce" + xxh64_intdigest(raw).to_bytes(8)[4:] if minor == 2 else b""
    framed = b"\1\0%c\0" % minor + msgspec.msgpack.encode(raw) + checksum + inline
    file.write_bytes(b"XL2 " + (framed if minor else b"1   " + raw))
