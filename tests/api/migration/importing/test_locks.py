"""An import copies object lock, and the access rules of a source into a cluster whose new buckets accept ACLs."""

import json
from dataclasses import replace

import pytest

from api.client.s3 import S3Client
from api.migration.importing.buckets import Import
from api.migration.importing.listing import list_key_versions
from api.migration.importing.record import ImportRecord
from api.migration.importing.report import Report
from api.migration.importing.run import Options, run_import
from api.migration.importing.source import SourceStore
from api.migration.importing.workers import Workers
from api.protocols.s3.formats.locks import BYPASS
from cluster.config import S3Config

# A fixture.
from tests.api.migration.importing.between_clusters import _environment, blocking, in_thread, read, run  # noqa: F401
from tests.api.migration.importing.buckets import content, put, put_parts
from tests.api.protocols.s3.example_requests import HOLD, RETENTION
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.objects.lock_requests import HELD, LATE, default, retained
from tests.api.protocols.s3.permissions.users import allow, user
from tests.api.served_cluster import served
from tests.api.whole_cluster import running_cluster
from trilith._client.settings import ConnectionSettings


@pytest.mark.exhaustive
@blocking
def test_the_default_each_retention_and_each_hold_are_copied_and_never_weakened(
    source: ConnectionSettings, target: ConnectionSettings, old: S3Client, new: S3Client
) -> None:
    old.call("PUT", "/box", headers={"x-amz-bucket-object-lock-enabled": "true"}).body()
    put(old, "box", "free", b"x")
    put(old, "box", "held", b"x", content_md5=md5(b"x"), **{HELD: "ON"})
    put_parts(old, "box", "parts", b"x", **retained("GOVERNANCE"))
    document = default("<Mode>COMPLIANCE</Mode><Days>9</Days>")
    old.send_bytes("PUT", "/box", document.encode(), {"object-lock": ""}).body()
    put(old, "box", "by default", b"x")
    assert json.loads(run(source, target, "--json").stdout)["not_copied"] == []
    assert list(content(new, "box")) == list(content(old, "box"))
    assert read(new, "object-lock") == read(old, "object-lock")

    stronger = RETENTION.format("COMPLIANCE", LATE).encode()
    old.send_bytes("PUT", "/box/parts", stronger, {"retention": ""}, {BYPASS: "true"}).body()
    old.send_bytes("PUT", "/box/free", HOLD.format("ON").encode(), {"legal-hold": ""}).body()
    put(old, "box", "later", b"x")
    assert set(json.loads(run(source, target, "--json").stdout)["errors"]) == {"box/parts", "box/free"}
    assert json.loads(run(source, target, "--tags", "--json").stdout)["retagged"] == 2
    assert list(content(new, "box")) == list(content(old, "box"))

    old.send_bytes("PUT", "/box/held", HOLD.format("OFF").encode(), {"legal-hold": ""}).body()
    assert "weaker lock" in json.loads(run(source, target, "--tags", "--json").stdout)["errors"]["box/held"]
    assert b"ON" in new.call("GET", "/box/held", query={"legal-hold": ""}).body()


@pytest.mark.exhaustive
@blocking
def test_a_locked_copy_stays_when_its_source_is_deleted_and_the_others_go(
    source: ConnectionSettings, target: ConnectionSettings, old: S3Client, new: S3Client
) -> None:
    with ImportRecord("a", "b") as record:
        old.call("PUT", "/box", headers={"x-amz-bucket-object-lock-enabled": "true"}).body()
        put(old, "box", "key", b"x", content_md5=md5(b"x"), **retained("GOVERNANCE"))
        for key in ("key", "other"):
            put(old, "box", key, b"y")
        report, workers = Report(), Workers(2, lambda: S3Client(source), lambda: S3Client(target))
        following = Import(old, new, workers, record, report, deletes=True)
        following.run(["box"])
        for one in list_key_versions(old, "box", "key"):
            old.call("DELETE", "/box/key", query={"versionId": one.version_id}, headers={BYPASS: "true"}).body()
        following.run(["box"])
        [kept] = list_key_versions(new, "box", "key")
        assert report.deleted == 1
        assert "under governance retention" in report.failed.first[f"box/key version {kept.version_id}"]


async def test_ownership_and_block_replace_the_defaults_of_a_cluster_with_acls() -> None:
    async with (
        running_cluster(cluster_id="source") as one,
        running_cluster(s3=S3Config(new_buckets="acls")) as other,
        served(one) as source,
        served(other) as target,
    ):

        def test() -> None:
            with S3Client(source) as old, S3Client(target) as new:
                old.call("PUT", "/box").body()
                assert json.loads(run(source, target, "--json").stdout)["not_copied"] == []
                for name, word in (("ownershipControls", "BucketOwnerEnforced"), ("publicAccessBlock", "true")):
                    assert word in read(new, name) == read(old, name)

        await in_thread(test)


async def test_the_report_names_locks_that_the_source_hides_from_the_key() -> None:
    async with (
        running_cluster(cluster_id="source") as one,
        running_cluster() as other,
        served(one) as source,
        served(other) as target,
    ):
        reader = await user(one, "reader", allow("*", "*"), allow("GetObjectRetention", "*", "Deny"))
        weak = replace(source, access_key=reader.access, secret_key=reader.secret)

        def test() -> None:
            with (
                S3Client(source) as root,
                S3Client(weak) as old,
                S3Client(target) as new,
                ImportRecord("a", "b") as record,
            ):
                root.call("PUT", "/box", headers={"x-amz-bucket-object-lock-enabled": "true"}).body()
                put(root, "box", "key", b"x", content_md5=md5(b"x"), **retained("COMPLIANCE"))
                report, workers = Report(), Workers(1, lambda: S3Client(weak), lambda: S3Client(target))
                Import(old, new, workers, record, report).run(["box"])
                assert report.settings == [
                    "box: the retention of objects cannot be copied, because the source denies access"
                ]

        await in_thread(test)


@pytest.mark.exhaustive
async def test_a_retention_that_the_key_may_not_read_in_this_cluster_is_not_shortened() -> None:
    async with (
        running_cluster(cluster_id="source") as one,
        running_cluster() as other,
        served(one) as source,
        served(other) as target,
    ):
        writer = await user(other, "writer", allow("*", "*"), allow("GetObjectRetention", "*", "Deny"))
        weak = replace(target, access_key=writer.access, secret_key=writer.secret)

        def test() -> None:
            with S3Client(source) as old, S3Client(target) as new:
                old.call("PUT", "/box", headers={"x-amz-bucket-object-lock-enabled": "true"}).body()
                put(old, "box", "key", b"x", content_md5=md5(b"x"), **retained("GOVERNANCE"))
                run(source, target)
                new.send_bytes(
                    "PUT", "/box/key", RETENTION.format("GOVERNANCE", LATE).encode(), {"retention": ""}
                ).body()
                report = run_import(SourceStore("old", lambda: S3Client(source)), weak, ["box"], Options(tags=True))
                assert "object lock" in report.failed.first["box/key"]
                assert LATE.encode() in new.call("GET", "/box/key", query={"retention": ""}).body()

        await in_thread(test)


@pytest.mark.exhaustive
@blocking
def test_a_later_copy_of_an_unlocked_version_does_not_get_the_default_retention(source, target, old, new):
    def set_default(document):
        old.send_bytes("PUT", "/box", document.encode(), {"object-lock": ""}).body()

    old.call("PUT", "/box", headers={"x-amz-bucket-object-lock-enabled": "true"}).body()
    set_default(strict := default("<Mode>COMPLIANCE</Mode><Days>9</Days>"))
    run(source, target)
    set_default("<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>")
    put(old, "box", "free", b"x")
    put(old, "box", "held", b"x", content_md5=md5(b"x"), **{HELD: "ON"})
    put_parts(old, "box", "parts", b"x")
    set_default(strict)
    assert json.loads(run(source, target, "--json").stdout)["not_copied"] == []
    assert list(content(new, "box")) == list(content(old, "box"))
    assert not any(
        "x-amz-object-lock-mode" in new.call_for_headers("HEAD", f"/box/{key}") for key in ("free", "held", "parts")
    )
