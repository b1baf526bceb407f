"""Runs `trilith import` against a cluster in the test's process, and compares the result with `facts.json`."""

import json
from typing import NamedTuple

import trio
from click.testing import CliRunner

from api.cli.main import main
from api.client.s3 import S3Client
from api.migration.minio.drives.client import DriveClient
from api.migration.minio.drives.survey import scan_minio_drives
from api.migration.minio.drives.volume import Volume
from cluster.config import S3Config
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster
from tests.minio_volumes.volumes import VARIABLES, access_of_keys, shown_version
from trilith._client.settings import ConnectionSettings

_KEY_ID = "x-amz-server-side-encryption-aws-kms-key-id"


class Target(NamedTuple):
    access: ConnectionSettings
    operator: ConnectionSettings
    state: str

    def run(self, *words, **variables):
        """The exit code and the output of `trilith import WORDS`, decoded if the words have `--json`."""
        line = ["import", *map(str, words), "--endpoint", self.access.endpoint]
        line += ["--operator-endpoint", self.operator.endpoint]
        own = {"AWS_ACCESS_KEY_ID": ACCESS, "AWS_SECRET_ACCESS_KEY": SECRET, "XDG_STATE_HOME": self.state}
        own["MINIO_IDENTITY_LDAP_ENABLE"] = "off"
        done = CliRunner().invoke(main, line, env=VARIABLES | own | variables, catch_exceptions=False)
        return done.exit_code, json.loads(done.stdout) if "--json" in words and done.stdout else done.output

    def assert_versions(self, versions):
        with S3Client(self.access) as client:
            for *which, expected in versions:
                shown = shown_version(client, *which)
                assert _comparable(shown, expected) == _comparable(expected, expected), (which, shown, expected)

    def assert_access(self, expected):
        """Only older releases of MinIO leave a member of a disabled group its own permissions."""
        assert (found := access_of_keys(self.access)) == expected | {"paused": []}, found


async def with_target(test, folder):
    """Call `test` with a `Target`, in a thread."""
    async with (
        running_cluster(s3=S3Config(like_minio=True)) as cluster,
        served(cluster) as access,
        served(cluster, operator=True) as operator,
    ):
        await trio.to_thread.run_sync(test, Target(access, operator, str(folder / "state")))


def _comparable(shown, expected):
    """The facts that MinIO has shown. The ARN of a key has another form in this cluster."""
    if shown is None or expected is None:
        return shown
    facts = {name: shown.get(name) for name in {*expected, *(one for one in shown if "-lock-" in one)}}
    if facts.get("x-amz-meta-town") == "=?UTF-8?B?S8O2bG4=?=":  # as in S3; MinIO sends the bytes themselves
        facts["x-amz-meta-town"] = "Köln".encode().decode("latin-1")
    facts.pop("x-amz-server-side-encryption-context", None)  # as in S3, a GET does not show it
    return facts | {_KEY_ID: shown.get(_KEY_ID, "").replace("/", ":").rpartition(":")[2]}


def assert_readable(drives, facts):
    """The reader finds exactly the versions in the facts, in their order, and no loss."""
    client = DriveClient(volume := Volume(drives, VARIABLES))
    listed = [(bucket, one) for bucket in client.buckets() for one in client.versions(bucket, "")][::-1]
    listed.sort(key=lambda one: (one[0], one[1].key))
    for (bucket, version), (*which, shown) in zip(
        listed, sorted(facts["versions"], key=lambda one: one[:2]), strict=True
    ):
        assert [bucket, version.key, version.version_id] == which
        found = shown_version(client, *which)
        if version.key == "parts":  # older releases store the checksum of an upload, but their GET does not show it
            shown.setdefault("x-amz-checksum-crc32", "DImxZA==-2")
        assert found == shown, (which, found, shown)
    assert not (losses := scan_minio_drives(volume).losses).count, losses
