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

The keys in them are used only by these clusters. The constants below describe what `fill` and `owners` write.
"""

import http.client
import json
import subprocess
import sys
from pathlib import Path
from urllib.parse import quote, urlsplit

from chaos.harness.signing import Signer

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

ACCESS_KEY, SECRET_KEY = "ALICESKEY", "the-secret-of-alice"
"""A key of the user alice, who has a second one and owns no bucket."""

OWNERS = {"ann": ("ANNSKEY", "the-secret-of-ann"), "ben": ("BENSKEY", "the-secret-of-ben")}
"""The users of `owners` with their keys. Each has a bucket of its name, with that name in the object `k`."""


class Cluster:
    """Sends requests with the root key. Each must succeed, or fail with the status `refused`."""

    def __init__(self, folder: str) -> None:
        key = json.loads(Path(folder, "credentials.json").read_text())
        endpoint = json.loads(Path(folder, "endpoints.json").read_text())["object"]
        self._address = urlsplit(endpoint).netloc
        self._bearer = f"Bearer {key['access_key']}:{key['secret_key']}"
        self._signer = Signer(key["access_key"], key["secret_key"], self._address)

    def native(self, method: str, target: str, body: bytes = b"", *, refused: int = 0, **headers: str) -> str:
        """Send a native request; returns the body of the response."""
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        return self._send(method, target, body, refused, {"authorization": self._bearer, **sent})

    def s3(self, method: str, target: str, body: bytes = b"", *, refused: int = 0) -> str:
        """Send an S3 request; returns the body of the response."""
        lines = self._signer.headers(method, target, body).splitlines()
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
    trilith = Path(sys.executable).with_name("trilith")
    given = ["--access-key", ACCESS_KEY, "--secret-key-file", "-"]
    for change in (["add", "alice", *given], ["add", "bob"], ["key", "add", "alice"], ["rm", "bob"]):
        command = [str(trilith), "user", *change, "--dir", folder]
        subprocess.run(command, input=SECRET_KEY.encode(), check=True, stdout=subprocess.DEVNULL)


def owners(folder: str) -> None:
    """Write users with a bucket each."""
    cluster, trilith = Cluster(folder), str(Path(sys.executable).with_name("trilith"))
    cluster.native("PUT", "/objects/k", b"root")
    for name, (access_key, secret_key) in OWNERS.items():
        command = [trilith, "user", "add", name, "--access-key", access_key, "--secret-key-file", "-", "--dir", folder]
        subprocess.run(command, input=secret_key.encode(), check=True)
        bearer = f"Bearer {access_key}:{secret_key}"
        cluster.native("PUT", f"/buckets/{name}", authorization=bearer)
        cluster.native("PUT", f"/buckets/{name}/objects/k", name.encode(), authorization=bearer)
        cluster.native("GET", "/objects/k", authorization=bearer, refused=403)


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
    if sys.argv[1] == "fill":
        fill(sys.argv[2])
    elif sys.argv[1] == "owners":
        owners(sys.argv[2])
    else:
        pack(*sys.argv[2:])
