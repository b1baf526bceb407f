"""Imports from a real MinIO, SeaweedFS and Garage end equal by checksum. The test itself knows what each store has."""

import hashlib
import json
import os
import shutil
import subprocess
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner

from api.cli.importing import s3_command
from api.cli.main import main
from api.client.s3 import S3Client, s3_path
from api.migration.importing import listing
from api.migration.importing.settings import set_versioning
from api.migration.importing.source import SourceClient
from tests.api.migration.importing.buckets import put, put_parts
from tests.clients import other_stores
from tests.clients.other_stores import ACCESS, READER, SECRET
from tests.clients.scenarios.steps import MIB, new_name
from tests.seeded import random_bytes
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.clients

SMALL = ("a", "a-z", "photos-1", "photos.1", "photos/x", "photos/y/z", "photos0", "s p+%ü", "z/1", "z/2", "z!")
"""SeaweedFS keeps folders, so their keys are not in the order of S3."""


@dataclass
class Other:
    name: str
    folder: Path
    access: ConnectionSettings


@pytest.fixture(scope="module", params=["minio", "seaweedfs", "garage"])
def other(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp(request.param)
    with getattr(other_stores, request.param)(folder) as access:
        yield Other(request.param, folder, access)
    shutil.rmtree(folder)


class Move:
    """A new bucket at the source. `expected` has the SHA-256 of each version of each key, None for a delete marker."""

    def __init__(self, other, source, here, monkeypatch):
        self.other, self.source, self.here, self._monkeypatch = other, source, here, monkeypatch
        self.exit_code = 0
        self.bucket, self.expected, self.versioned = new_name("move"), {}, False
        source.call("PUT", s3_path(self.bucket)).body()

    def put(self, key, *parts, **headers):
        (put if len(parts) == 1 else put_parts)(self.source, self.bucket, key, *parts, **headers)
        self._add(key, hashlib.sha256(b"".join(parts)).hexdigest())

    def delete(self, key):
        self.source.call("DELETE", s3_path(self.bucket, key)).body()
        self._add(key, None) if self.versioned else self.expected.pop(key)

    def _add(self, key, digest):
        self.expected[key] = [*(self.expected.get(key, ()) if self.versioned else ()), digest]

    def fill(self):
        for key in ("photos/", "empty folder/", "empty"):
            self.put(key, b"")
        for key in SMALL:
            self.put(key, key.encode(), x_amz_meta_name="value", content_type="text/css")
        self.put("large", random_bytes(9 * MIB))
        self.put("parts", random_bytes(5 * MIB), random_bytes(9 * MIB), b"end")

    def run(self, *options):
        line = [self.other.access.endpoint, self.bucket, "--json", "--endpoint", self.here._access.endpoint, *options]
        done = CliRunner().invoke(main, ["import", "s3", *line])
        assert done.exit_code == self.exit_code, (done.output, done.exception)
        return json.loads(done.stdout)

    def follow(self):
        """Run `--follow` for one pass, and return its line."""
        lines = []

        def say(line):
            lines.append(line)
            raise KeyboardInterrupt

        self._monkeypatch.setattr(s3_command, "print_message", say)
        self.run("--follow")
        return lines[0]

    def check(self):
        """This cluster has exactly the expected versions, and another run copies nothing."""

        def digest(version):
            path, query = s3_path(self.bucket, version.key), {"versionId": version.version_id}
            return (
                None if version.marker else hashlib.sha256(self.here.call("GET", path, query=query).body()).hexdigest()
            )

        assert {
            key: list(map(digest, found)) for key, found in listing.list_keys_with_versions(self.here, self.bucket)
        } == self.expected
        found, count = self.run(), sum(map(len, self.expected.values()))
        assert [found[name] for name in ("copied", "equal", "at_source", "present")] == [0, count, count, count]


@pytest.fixture
def move(other, store, tmp_path, monkeypatch):
    for name, value in {
        "XDG_STATE_HOME": str(tmp_path),
        "SOURCE_ACCESS_KEY_ID": ACCESS,
        "SOURCE_SECRET_ACCESS_KEY": SECRET,
        "AWS_ACCESS_KEY_ID": store.access.access_key,
        "AWS_SECRET_ACCESS_KEY": store.access.secret_key,
        "no_proxy": "*",
    }.items():
        monkeypatch.setenv(name, value)
    with SourceClient(other.access) as source, S3Client(store.access) as here:
        yield Move(other, source, here, monkeypatch)


def mc(other, *arguments):
    if not shutil.which("mc"):
        pytest.skip("needs mc on PATH")
    host = other.access.endpoint.replace("//", f"//{ACCESS}:{SECRET}@")
    environment = {"PATH": os.environ["PATH"], "HOME": str(other.folder), "MC_HOST_old": host, "MC_UPDATE": "off"}
    subprocess.run(("mc", *arguments), cwd=other.folder, env=environment, capture_output=True, check=True)


@pytest.mark.parametrize("page_keys", [1000, 5])
def test_objects_are_copied_and_followed(move, monkeypatch, page_keys):
    monkeypatch.setattr(listing, "PAGE_KEYS", page_keys)
    move.fill()
    if move.other.name == "garage":  # the others refuse such parts
        move.put("small parts", b"1" * 100, random_bytes(6 * MIB), b"2")
    found = move.run()
    assert (found["read_twice"], found["not_copied"]) == (0, [])
    move.check()
    response = move.here.call("GET", s3_path(move.bucket, "a"))
    assert [response.headers[name] for name in ("x-amz-meta-name", "Content-Type")] == ["value", "text/css"]
    assert response.body() == b"a"
    move.put("large", random_bytes(10 * MIB))
    for key in ("a", "photos/x", "new"):
        move.put(key, b"overwritten")
    move.delete("photos.1")
    assert move.follow().startswith("equal to the source")
    move.check()


@pytest.mark.parametrize("page_keys", [1000, 5])
def test_versions_are_copied_and_followed(move, monkeypatch, page_keys):
    if move.other.name == "garage":
        pytest.skip("Garage has no versions")
    monkeypatch.setattr(listing, "PAGE_KEYS", page_keys)
    move.put("a", b"before versions")
    set_versioning(move.source, move.bucket, "Enabled")
    move.versioned = True
    move.fill()
    move.put("large", random_bytes(9 * MIB))
    skips = move.other.name == "seaweedfs" and page_keys < 1000  # it omits some deleted keys between two pages
    for key in ("a", "photos/x") if skips else ("a", "photos/x", "photos-1", "z!"):
        move.delete(key)
    move.put("a", b"")
    move.exit_code = 8 if skips else 0
    move.run()
    move.check()
    for key in ("a", "photos/y/z", "z!"):
        move.put(key, b"newer")
    original = listing.list_key_versions(move.source, move.bucket, "large")[0]
    move.source.call("DELETE", s3_path(move.bucket, "large"), query={"versionId": original.version_id}).body()
    del move.expected["large"][0]
    assert move.follow().startswith("all listed objects copied, but" if skips else "equal to the source")
    move.check()


def test_a_key_that_may_only_list_and_read_is_enough(move, monkeypatch):
    if move.other.name == "garage":  # only its creator sees a bucket that was created through S3
        move.bucket = new_name("shared")
        garage = partial(other_stores.run_garage, move.other.folder, "bucket")
        garage("create", move.bucket)
        garage("allow", "--read", "--write", move.bucket, "--key", ACCESS)
        garage("allow", "--read", move.bucket, "--key", READER)
    elif move.other.name == "minio":
        statement = {"Effect": "Allow", "Action": ["s3:ListBucket", "s3:GetObject"], "Resource": ["arn:aws:s3:::*"]}
        (move.other.folder / "policy").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
        mc(move.other, "admin", "policy", "create", "old", "reading", "policy")
        mc(move.other, "admin", "user", "add", "old", READER, SECRET)
        mc(move.other, "admin", "policy", "attach", "old", "reading", "--user", READER)
        move.exit_code = 8  # this key cannot search for hidden keys
    move.fill()
    monkeypatch.setenv("SOURCE_ACCESS_KEY_ID", READER)
    move.run()
    move.check()


@pytest.mark.parametrize("permissions", ["download", "public"])
def test_minios_quota_is_copied_and_its_public_bucket_is_shown_as_public(move, monkeypatch, permissions):
    if move.other.name != "minio":
        pytest.skip("these are MinIO's settings")
    mc(move.other, "quota", "set", f"old/{move.bucket}", "--size", "1GiB")
    mc(move.other, "anonymous", "set", permissions, f"old/{move.bucket}")
    assert move.run()["not_copied"] == []
    shown = CliRunner().invoke(main, ["bucket", "show", move.bucket, "--endpoint", move.here._access.endpoint]).output
    assert " of 1.0 GiB (0 %)\n" in shown
    assert "  access public-read\n" in shown
    assert ("also public" in shown) == (permissions == "public")


def test_temporary_keys_of_minio_are_enough(move, monkeypatch):
    if move.other.name != "minio":
        pytest.skip("only MinIO has STS without additional setup")
    move.put("a", b"1")
    with S3Client(move.other.access, service="sts") as sts:
        form = {"content-type": "application/x-www-form-urlencoded"}
        answer = sts.send_bytes("POST", "/", b"Action=AssumeRole&Version=2011-06-15", {}, form).body().decode()
    for variable, name in {
        "ACCESS_KEY_ID": "AccessKeyId",
        "SECRET_ACCESS_KEY": "SecretAccessKey",
        "SESSION_TOKEN": "SessionToken",
    }.items():
        monkeypatch.setenv(f"SOURCE_{variable}", answer.partition(f"<{name}>")[2].partition("<")[0])
    move.run()
    move.check()


def test_what_minio_does_without_a_setting_is_carried_over_or_named(move):
    if move.other.name != "minio":
        pytest.skip("this is MinIO's behaviour")
    mc(move.other, "version", "enable", f"old/{move.bucket}", "--excluded-prefixes", "tmp/")
    move.exit_code = 8
    found = move.run()
    assert ["'tmp/' from versioning" in line for line in found["not_copied"]] == [True]
    assert sum("leading slash" in line for line in found["differences"]) == 1
    asked = {"Origin": "https://app.example.com", "Access-Control-Request-Method": "PUT"}
    assert (
        move.here.call_for_headers("OPTIONS", s3_path(move.bucket, "a"), headers=asked)["access-control-allow-origin"]
        == "*"
    )
