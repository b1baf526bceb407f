"""DeleteObjects: many keys and versions, each with its own outcome."""

import json
from collections.abc import Iterable
from pathlib import Path

import pytest
import trio
import trio.testing

from api.core.access.call import DEADLINE_EXTENSION_S_MAX
from api.core.access.principal import ANONYMOUS, Principal
from api.protocols.s3.protocol import xml
from cluster.errors import OutcomeUnknown, Unavailable
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands.buckets import SetBucketSetting
from metaraft.protocol.commands.objects import DeleteObject, DeleteObjects, SetTags
from metaraft.protocol.iam.model import BUCKET_POLICY
from tests.api.protocols.s3.dialect_client import ROOT
from tests.api.protocols.s3.local_dialect import LocalDialect, crc32, md5, running_dialect
from tests.http_response import HttpResponse
from tests.metaraft.metadata import put


def entry(key: str, **more: str) -> str:
    inner = "".join(xml.element(name, value) for name, value in more.items())
    return f"<Object>{xml.element('Key', key)}{inner}</Object>"


def document(entries: Iterable[str], *, quiet: str = "") -> str:
    mode = f"<Quiet>{quiet}</Quiet>" if quiet else ""
    return f'<Delete xmlns="{xml.NAMESPACE}">{mode}{"".join(entries)}</Delete>'


async def delete(
    s3: LocalDialect, body: str, bucket: str = "bucket", by: Principal = ROOT, *, invocation: str = ""
) -> HttpResponse:
    headers = {"content-md5": md5(body.encode()), "amz-sdk-invocation-id": invocation}
    return await s3.call("POST", f"/{bucket}?delete", body, headers, by=by)


async def test_all_keys_are_reported_as_deleted_even_missing_ones(s3: LocalDialect) -> None:
    for key in ("a", "b", "kept"):
        await s3.put(key, key)
    for _ in range(2):
        found = await delete(s3, document([entry("a"), entry("b"), entry("missing")]))
        assert found.status == 200
        assert found.tree.name == "DeleteResult"
        assert found.texts("Deleted") == ["a", "b", "missing"]
        assert found.texts("Error") == []
    assert (await s3.get("a")).status == 404
    assert (await s3.get("kept")).status == 200


async def test_quiet_mode_returns_only_errors(s3: LocalDialect) -> None:
    await s3.put("a", "a")
    found = await delete(s3, document([entry("a"), entry("b", VersionId="nonsense")], quiet="true"))
    assert found.texts("Deleted") == []
    assert found.texts("Error", "Code") == ["NoSuchVersion"]
    assert found.texts("Error", "VersionId") == ["nonsense"]


@pytest.mark.parametrize("inner", ["<VersionId/>", "<VersionId> </VersionId>", "<IfNewerThan>1</IfNewerThan>"])
async def test_an_ambiguous_entry_deletes_nothing(s3: LocalDialect, inner: str) -> None:
    await s3.put("a", "a")
    found = await delete(s3, document([f"<Object><Key>a</Key>{inner}</Object>"]))
    assert (found.code or found.texts("Error", "Code")) in ("MalformedXML", ["NoSuchVersion"])
    assert (await s3.get("a")).status == 200


async def test_deleted_versions_and_delete_markers_are_reported(s3: LocalDialect) -> None:
    await s3.versioning()
    first = (await s3.put("key", "1")).headers["x-amz-version-id"]
    deleted = (await delete(s3, document([entry("key")]))).tree.find("Deleted")
    assert deleted is not None
    marker = deleted.value("DeleteMarkerVersionId") or ""
    assert (deleted.value("DeleteMarker"), deleted.value("VersionId")) == ("true", None)
    found = await delete(s3, document([entry("key", VersionId=marker), entry("key", VersionId=first)]))
    marker_entry, version = found.tree.all("Deleted")
    assert (marker_entry.value("VersionId"), marker_entry.value("DeleteMarker")) == (marker, "true")
    assert marker_entry.value("DeleteMarkerVersionId") == marker
    assert (version.value("VersionId"), version.value("DeleteMarker")) == (first, None)
    assert (await s3.get(f"key?versionId={first}")).code in ("NoSuchVersion", "NoSuchKey")


async def test_a_duplicate_entry_is_deleted_once(s3: LocalDialect) -> None:
    await s3.versioning()
    await s3.put("key", "1")
    found = await delete(s3, document([entry("key"), entry("other"), entry("key")]))
    assert found.texts("Deleted") == ["key", "other", "key"]
    markers = found.texts("Deleted", "DeleteMarkerVersionId")
    assert (markers[0], len(set(markers))) == (markers[2], 2)


@pytest.fixture
def single_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every batch too large for one command, so that each entry is committed separately."""
    monkeypatch.setattr("api.core.operations.objects.DELETIONS_BYTES_MAX", 0)


@pytest.fixture(params=["batches", "single commits"])
def each_way(request: pytest.FixtureRequest) -> None:
    if request.param == "single commits":
        request.getfixturevalue("single_commits")


@pytest.mark.usefixtures("single_commits")
async def test_single_commits_delete_the_entries_of_one_key_in_order(tmp_path: Path) -> None:
    async with running_dialect(tmp_path, disks=False) as s3:
        await s3.versioning()
        first = (await s3.put("key", "1")).headers["x-amz-version-id"]
        second = (await s3.put("key", "2")).headers["x-amz-version-id"]
        done: list[Command | Query] = []

        async def note(command: Command | Query) -> None:
            done.append(command)
            await trio.testing.wait_all_tasks_blocked()

        s3.do.meta.before = note
        await delete(s3, document([entry("key", VersionId=second), entry("key"), entry("key", VersionId=first)]))
        ids = [command.which and command.which.version_id for command in done if isinstance(command, DeleteObject)]
        assert ids == [second, None, first]


@pytest.mark.usefixtures("each_way")
async def test_each_entry_can_have_conditions(tmp_path: Path) -> None:
    async with running_dialect(tmp_path, disks=False) as s3:
        etag = (await s3.put("a", "a")).headers["etag"]
        for key in ("b", "c", "d"):
            await s3.put(key, key)
        last_modified = (await s3.head("a")).headers["last-modified"]
        body = document(
            [
                entry("a", ETag=etag, Size="1", LastModifiedTime=last_modified),
                entry("b", ETag='"other"'),
                entry("c", Size="2"),
                entry("d", LastModifiedTime="2001-01-01T00:00:00Z"),
                entry("missing", Size="2"),
                entry("nowhere", ETag="*"),
                entry("e", Size="-1"),
                entry("f", LastModifiedTime="soon"),
            ]
        )
        found = await delete(s3, body)
        assert found.texts("Deleted") == ["a", "missing"]
        assert list(zip(found.texts("Error"), found.texts("Error", "Code"), strict=True)) == [
            ("b", "PreconditionFailed"),
            ("c", "PreconditionFailed"),
            ("d", "PreconditionFailed"),
            ("nowhere", "NoSuchKey"),
            ("e", "InvalidArgument"),
            ("f", "InvalidArgument"),
        ]
        assert found.texts("Error", "Message")[0] == "At least one of the pre-conditions you specified did not hold"


@pytest.mark.usefixtures("single_commits")
async def test_single_commits_delete_1000_keys_with_limited_concurrency(tmp_path: Path) -> None:
    keys = [f"key-{number}&<" for number in range(1000)]
    async with running_dialect(tmp_path, disks=False) as s3:
        await s3.put("key-7%26%3C", "x")
        running = most = 0

        async def count(command: Command | Query) -> None:
            nonlocal running, most
            if not isinstance(command, DeleteObject):  # such as a read that looks for new disks
                return
            running += 1
            most = max(most, running)
            await trio.lowlevel.checkpoint()
            running -= 1

        s3.do.meta.before = count
        found = await delete(s3, document(map(entry, keys)))
        assert found.texts("Deleted") == keys
        assert 1 < most <= 16
        assert (await s3.get("key-7%26%3C")).status == 404


@pytest.mark.parametrize(
    ("body", "code"),
    [
        ("", "MissingRequestBodyError"),
        ("<Delete>", "MalformedXML"),
        ("<Delete/>", "MalformedXML"),
        ("<Remove><Object><Key>a</Key></Object></Remove>", "MalformedXML"),
        ("<Delete><Object/></Delete>", "MalformedXML"),
        ("<Delete><Object><Key>a</Key><Key>b</Key></Object></Delete>", "MalformedXML"),
        (document([entry("a")], quiet="perhaps"), "MalformedXML"),
        (document(entry(str(number)) for number in range(1001)), "MalformedXML"),
        ("<!DOCTYPE d [<!ENTITY a 'aaaaaaaa'>]><Delete><Object><Key>&a;</Key></Object></Delete>", "MalformedXML"),
        ("<Delete>" + "<x>" * 100_000, "MalformedXML"),
        ("<Delete><Object><Key>\ufffe</Key></Object></Delete>", "MalformedXML"),
    ],
)
async def test_an_invalid_document_deletes_nothing(s3: LocalDialect, body: str, code: str) -> None:
    await s3.put("a", "a")
    assert (await delete(s3, body)).code == code
    assert (await s3.get("a")).status == 200


async def test_invalid_keys_are_refused_individually(s3: LocalDialect) -> None:
    await s3.put("a", "a")
    found = await delete(s3, document([entry(""), entry("x" * 1025), entry("a")]))
    assert found.texts("Error", "Code") == ["UserKeyMustBeSpecified", "KeyTooLongError"]
    assert found.texts("Deleted") == ["a"]


async def test_the_body_needs_a_correct_digest(s3: LocalDialect) -> None:
    body = document([entry("a")])
    await s3.put("a", "a")
    bare = await s3.call("POST", "/bucket?delete", body)
    assert (bare.status, bare.code) == (400, "InvalidRequest")
    assert bare.tree.value("Message") == "Missing required header for this request: Content-MD5"
    for headers, code in (
        ({"content-md5": md5(b"other")}, "BadDigest"),
        ({"content-md5": "x"}, "InvalidDigest"),
        ({"x-amz-checksum-crc32": crc32(b"other")}, "BadDigest"),
        ({"x-amz-checksum-crc32": "x"}, "InvalidRequest"),
    ):
        assert (await s3.call("POST", "/bucket?delete", body, headers)).code == code
    assert (await s3.get("a")).status == 200
    right = await s3.call("POST", "/bucket?delete", body, {"x-amz-checksum-crc32": crc32(body.encode())})
    assert right.texts("Deleted") == ["a"]


async def test_a_body_over_the_size_limit_is_not_read(s3: LocalDialect) -> None:
    answer = await s3.call("POST", "/bucket?delete", "", {"content-md5": md5(b"")}, length=8 * 2**20 + 1)
    assert answer.code == "MaxMessageLengthExceeded"


# ---- commits


def deletes(s3: LocalDialect) -> list[type]:
    return [type(command) for command in s3.do.meta.commits if isinstance(command, DeleteObject | DeleteObjects)]


async def versions_left(s3: LocalDialect) -> tuple[list[str], list[str]]:
    """The keys of all versions, and of all delete markers."""
    listed = await s3.call("GET", "/bucket?versions")
    return listed.texts("Version"), listed.texts("DeleteMarker")


def allow_anybody(resource: str, **more: object) -> SetBucketSetting:
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:Delete*", "Resource": f"arn:aws:s3:::{resource}"}
    text = json.dumps({"Version": "2012-10-17", "Statement": [statement | more]})
    return SetBucketSetting("bucket", BUCKET_POLICY, text.encode())


@pytest.mark.parametrize("keys", [1, 1000])
@pytest.mark.exhaustive
async def test_1000_versions_take_four_commits(s3: LocalDialect, keys: int) -> None:
    await s3.versioning()
    names = [f"key-{number % keys}" for number in range(1000)]
    ids = [s3.do.meta.state.do(put(name, bucket="bucket")).stored_id for name in names]
    found = await delete(s3, document(entry(name, VersionId=one) for name, one in zip(names, ids, strict=True)))
    assert found.texts("Deleted", "VersionId") == ids
    assert deletes(s3) == [DeleteObjects] * 4
    assert await versions_left(s3) == ([], [])


async def test_a_command_deletes_the_entries_of_one_key_in_order(s3: LocalDialect) -> None:
    await s3.versioning()
    first, second = (await s3.put("key", "1")).headers, (await s3.put("key", "2")).headers
    entries = [entry("key", VersionId=second["x-amz-version-id"]), entry("key", ETag=first["etag"])]
    assert (await delete(s3, document(entries))).texts("Deleted") == ["key", "key"]
    assert await versions_left(s3) == (["key"], ["key"])


@pytest.mark.usefixtures("each_way")
@pytest.mark.parametrize("error", [Unavailable("Overloaded", "busy"), OutcomeUnknown("OutcomeUnknown", "lost")])
@pytest.mark.exhaustive
async def test_a_transient_error_fails_the_request_and_its_retry_deletes_each_entry_once(
    tmp_path: Path, error: Exception
) -> None:
    keys = [f"key-{number:03}" for number in range(300)]
    async with running_dialect(tmp_path, disks=False) as s3:
        await s3.versioning()

        async def fail_at_the_end(command: Command | Query) -> None:
            if isinstance(command, DeleteObject | DeleteObjects) and "key-290" in command.changed_keys:
                raise error

        setattr(s3.do.meta, "after" if isinstance(error, OutcomeUnknown) else "before", fail_at_the_end)
        failed = await delete(s3, document(map(entry, keys)), invocation="once")
        assert (failed.status, failed.code) == (503, "SlowDown" if isinstance(error, Unavailable) else "OutcomeUnknown")
        s3.do.meta.before = s3.do.meta.after = None
        assert (await delete(s3, document(map(entry, keys)), invocation="once")).texts("Deleted") == keys
        assert await versions_left(s3) == ([], keys)


async def test_a_retry_under_other_rules_deletes_no_entry_twice(s3: LocalDialect) -> None:
    body = document([entry("a"), entry("b")])
    await s3.versioning()
    s3.do.meta.state.do(allow_anybody("bucket/b"))
    first = await delete(s3, body, by=ANONYMOUS, invocation="once")
    assert (first.texts("Error", "Code"), first.texts("Deleted")) == (["AccessDenied"], ["b"])
    s3.do.meta.state.do(allow_anybody("bucket/*"))
    assert (await delete(s3, body, by=ANONYMOUS, invocation="once")).texts("Deleted") == ["a", "b"]
    assert await versions_left(s3) == ([], ["a", "b"])


@pytest.mark.parametrize("revoked", ["by the policy", "by a tag"])
async def test_a_right_that_is_revoked_before_the_commit_refuses_only_its_entry(s3: LocalDialect, revoked: str) -> None:
    old = {"StringEquals": {"s3:ExistingObjectTag/age": "old"}}
    for key in ("a", "b"):
        await s3.put(key, key, {"x-amz-tagging": "age=old"})
    meta = s3.do.meta
    meta.state.do(allow_anybody("bucket/*", Condition=old))

    async def revoke(command: Command | Query) -> None:
        if isinstance(command, DeleteObjects):
            meta.state.do(SetTags("bucket", "a", {}) if revoked == "by a tag" else allow_anybody("bucket/b"))

    meta.before = revoke
    found = await delete(s3, document([entry("a"), entry("b")]), by=ANONYMOUS)
    assert (found.texts("Error"), found.texts("Error", "Code")) == (["a"], ["AccessDenied"])
    assert await versions_left(s3) == (["a"], [])
    assert DeleteObject not in deletes(s3)


async def test_entries_that_are_too_large_for_one_command_are_deleted_one_by_one(s3: LocalDialect) -> None:
    etag = (await s3.put("key-0", "a")).headers["etag"]
    tags = ", ".join([etag] * 100)
    found = await delete(s3, document(entry(f"key-{number}", ETag=tags) for number in range(250)))
    assert (found.texts("Deleted"), set(found.texts("Error", "Code"))) == (["key-0"], {"NoSuchKey"})
    assert deletes(s3) == [DeleteObjects, *[DeleteObject] * 250]


@pytest.mark.parametrize(
    ("commit_s", "code"), [(DEADLINE_EXTENSION_S_MAX / 20, ""), (DEADLINE_EXTENSION_S_MAX / 5, "SlowDown")]
)
@pytest.mark.usefixtures("single_commits")
async def test_slow_single_commits_outlast_the_deadline_up_to_a_limit(
    tmp_path: Path, mock_clock: trio.testing.MockClock, commit_s: float, code: str
) -> None:
    mock_clock.rate = 1
    async with running_dialect(tmp_path, disks=False) as s3:
        meta, commit = s3.do.meta, s3.do.meta.commit

        async def slow(command: Command, *, deadline: float, **options: object) -> object:
            assert deadline > trio.current_time()
            mock_clock.jump(commit_s)
            return await commit(command, deadline=deadline, **options)

        meta.commit = slow
        found = await delete(s3, document(entry("key", Size=str(size)) for size in range(15)))
        assert (found.code or "") == code
