"""Copies keep the ids, dates, ETags and checksums of their originals. What they lack is named, and is never equal."""

import hashlib
import json
import zlib
from base64 import b64encode
from dataclasses import replace
from functools import partial

import pytest

from api.client.s3 import S3Client
from api.migration.importing.buckets import LOST_IDS_FEATURE, NEW_IDS_NOTICE
from api.migration.importing.listing import list_key_versions
from api.migration.importing.run import (
    _UNKNOWN_CAPACITY_NOTICE,
    BucketSizes,
    Options,
    plan_import,
    required_disk_bytes,
    run_import,
)
from api.migration.importing.settings import set_versioning
from api.migration.importing.source import SourceStore
from api.migration.importing.transfer import Transfer
from api.protocols.s3.formats.originals import QUIET
from tests.api.migration.importing.between_clusters import _environment, blocking, in_thread  # noqa: F401 - a fixture
from tests.api.migration.importing.buckets import content, put, put_parts
from tests.api.migration.importing.odd_import import md5
from tests.api.migration.importing.odd_source import Stored, listing, odd_source
from tests.api.protocols.s3.example_requests import HOLD
from tests.api.protocols.s3.permissions.users import allow, user
from tests.api.served_cluster import served
from tests.api.whole_cluster import running_cluster


def source_of(access):
    return SourceStore(access.endpoint, lambda: S3Client(access))


def imported(source, target, **options):
    return run_import(source_of(source), target, ["box"], Options(jobs=1, **options))


@pytest.fixture
async def run(source, target, old):
    """Imports the bucket `box`, which the source has."""
    await in_thread(old.call_for_headers, "PUT", "/box")
    return partial(imported, source, target)


def assert_equal(old, new, report):
    assert report.summarize_comparison_with_source(kept_buckets=0) == "equal to the source", vars(report)
    assert list(content(new, "box")) == list(content(old, "box"))


@blocking
def test_ids_and_checksums_stay_while_the_null_version_moves_and_no_write_sends_an_event(old, new, run, monkeypatch):
    def call(client, method, path, *, plain=S3Client.call, **options):
        is_upload = {"uploads", "partNumber"} & options.get("query", {}).keys()
        if client.endpoint == new.endpoint and method in ("PUT", "POST", "DELETE") and "/box/" in path:
            assert is_upload or QUIET in options["headers"]
        return plain(client, method, path, **options)

    monkeypatch.setattr(S3Client, "call", call)
    put(old, "box", "a", b"null", x_amz_checksum_sha256=b64encode(hashlib.sha256(b"null").digest()).decode())
    set_versioning(old, "box", "Enabled")
    put_parts(old, "box", "a", b"part", x_amz_checksum_algorithm="SHA1", x_amz_server_side_encryption="aws:kms")
    put(old, "box", "b", b"b", x_amz_tagging="a=b", x_amz_server_side_encryption="aws:kms")
    assert_equal(old, new, run())
    set_versioning(old, "box", "Suspended")
    old.call_for_headers("DELETE", "/box/a")
    old.call_for_headers("DELETE", "/box/b", query={"tagging": ""})
    assert_equal(old, new, run(follows=True))


@pytest.mark.exhaustive
@blocking
def test_an_older_version_gets_its_place_back_unless_a_newer_copy_is_locked(old, new, run):
    set_versioning(old, "box", "Enabled")
    lock = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>"
    old.send_bytes("PUT", "/box", lock, {"object-lock": ""}).body()
    for body in (b"1", b"2", b"3"):
        put(old, "box", "a", body)
    oldest = {"versionId": list_key_versions(old, "box", "a")[0].version_id}
    run()
    new.call_for_headers("DELETE", "/box/a", query=oldest)
    assert_equal(old, new, run(copies_deleted=True))
    new.call_for_headers("DELETE", "/box/a", query=oldest)
    new.send_bytes("PUT", "/box/a", HOLD.format("ON").encode(), {"legal-hold": ""}).body()
    assert "protected by object lock in this cluster" in run(copies_deleted=True).failed.first["box/a"]
    assert new.call("GET", "/box/a").body() == b"3"


@pytest.mark.exhaustive
@blocking
def test_a_copy_that_was_stored_just_before_a_kill_follows_its_original(old, new, run, monkeypatch):
    def killed(transfer, plain=Transfer.run):
        plain(transfer)
        raise InterruptedError

    put(old, "box", "a", b"1")
    with monkeypatch.context() as patch, pytest.raises(InterruptedError):  # noqa: PT012 - the patch raises nothing
        patch.setattr(Transfer, "run", killed)
        run()
    put(old, "box", "a", b"2")
    assert_equal(old, new, run())


@pytest.mark.exhaustive
@blocking
def test_an_import_with_new_ids_continues_and_names_its_earlier_copies(old, new, run, monkeypatch):
    set_versioning(old, "box", "Enabled")
    put(old, "box", "a", b"1")
    with monkeypatch.context() as patch:
        patch.setattr("api.migration.importing.buckets.why_original_headers_unsupported", lambda *_: "no permission")
        run()
    put(old, "box", "a", b"2")
    report = run()
    assert (report.is_complete, report.copied, report.equal) == (True, 1, 0)
    assert report.not_copied == [f"{LOST_IDS_FEATURE} (1 object)"]
    assert list_key_versions(new, "box", "a")[1:] == list_key_versions(old, "box", "a")[1:]


async def test_a_missing_permission_is_named():
    async with running_cluster() as cluster, served(cluster) as root:
        writer = await user(cluster, "writer", allow("*", "*"))
        target = replace(root, access_key=writer.access, secret_key=writer.secret)
        with odd_source({"a": Stored(b"1", md5(b"1"))}) as source:
            [plan] = (await in_thread(plan_import, source_of(source), target, ["box"])).buckets
            assert _UNKNOWN_CAPACITY_NOTICE in plan.not_supported + plan.differences
            await in_thread(imported, source, target)
            report = await in_thread(imported, source, target)
    assert (report.is_complete, report.equal, report.count.altered) == (True, 0, 1)
    assert any(NEW_IDS_NOTICE in line and "trilith:ImportVersions" in line for line in report.not_copied)
    assert "equal" not in report.summarize_comparison_with_source(kept_buckets=0)


async def test_a_wrong_checksum_is_named_in_every_run_and_fails_an_object_that_has_no_md5(target):
    wrong = {"x-amz-checksum-crc32": b64encode(zlib.crc32(b"2").to_bytes(4)).decode()}
    objects = {"md5": Stored(b"1", md5(b"1"), wrong), "opaque": Stored(b"1", "opaque", wrong)}
    with odd_source(objects) as source:
        for _ in range(2):
            report = await in_thread(imported, source, target)
            assert (report.equal, report.count.altered, list(report.failed.first)) == (0, 1, ["box/opaque"])
            assert report.not_copied[0].startswith("checksums")


async def test_a_plan_refuses_what_exceeds_the_free_space_or_a_quota(cluster, target):
    objects = {"a": Stored(b"12", md5(b"12"))}
    huge = listing(objects, has_versions=True).replace(b">2<", b">%d<" % (1 << 55))

    def instead(asked):
        return (200, huge, {}) if asked.bucket == "huge" and "versions" in asked.query else None

    await cluster.put("/buckets/default/quota", json.dumps({"bytes_max": 1}).encode())
    with odd_source(objects, instead=instead) as source:
        for bucket, words in (("box", ""), ("huge", "do not fit"), ("default", "quota")):
            plan = await in_thread(plan_import, source_of(source), target, [bucket])
            assert (plan.is_possible, words in plan.lack_of_space) == (not words, True)


def test_the_space_counts_replicas_and_parity():
    sizes = BucketSizes("box", bytes=410, small_bytes=10)
    assert (required_disk_bytes(sizes, 3, ""), required_disk_bytes(sizes, 3, "4+2")) == (1230, 630)


async def test_an_object_that_is_too_large_for_one_request_is_verified_and_keeps_its_etag(monkeypatch):
    monkeypatch.setattr("api.migration.importing.transfer.SINGLE_BYTES_MAX", 4000)
    monkeypatch.setattr("api.migration.importing.transfer.LARGE_PART_BYTES", 4000)
    body = b"123" * 2000
    async with running_cluster() as cluster, served(cluster) as target:
        with odd_source({"bad": Stored(body[::-1], md5(body)), "good": Stored(body, md5(body))}) as source:
            report = await in_thread(imported, source, target)
    assert (report.copied, report.read_twice, report.not_copied, list(report.failed.first)) == (1, 0, [], ["box/bad"])
