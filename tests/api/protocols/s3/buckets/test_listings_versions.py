"""Listings of versions and uploads through the whole dialect except signatures."""

from collections.abc import AsyncIterator
from urllib.parse import quote, unquote

from hypothesis import example, given, settings
from hypothesis import strategies as st

from api.runtime.http.version_ids import parse_version, version_id_of
from metaraft.protocol.commands.buckets import SetVersioning
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.uploads import CreateUpload
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.queries.objects import ListVersions, VersionsFound
from metaraft.protocol.results import ObjectDone, UploadDone
from tests.api.protocols.s3.dialect_client import ALICE, ROOT, MemoryDialect
from tests.api.protocols.s3.filled_buckets import (
    DELIMITER,
    GONE,
    KEY,
    LIMIT,
    PREFIX,
    delete,
    expected,
    filled,
    prefixes,
    query,
    truncated,
)
from tests.examples import examples
from tests.http_response import HttpResponse
from tests.metaraft.metadata import etag, put


@settings(max_examples=examples(40))
@given(st.lists(KEY, max_size=12), GONE, PREFIX, DELIMITER, LIMIT)
async def test_pages_of_versions_are_together_all_versions(
    puts: list[str], deleted: set[str], prefix: str, delimiter: str, limit: int
) -> None:
    s3 = filled(*puts, versioned=True)
    delete(s3, deleted)
    found: list[tuple[str, str]] = []
    groups: list[str] = []
    begin = ""
    while True:
        parameters = query(prefix=prefix, delimiter=delimiter, max_keys=limit)
        page = await s3.call("GET", f"/bucket?versions&{parameters}&encoding-type=url{begin}")
        shown = [node for node in page.tree.children if node.name in ("Version", "DeleteMarker")]
        found += [(unquote(node.value("Key") or ""), node.value("VersionId") or "") for node in shown]
        groups += [unquote(text) for text in prefixes(page)]
        if not truncated(page):
            break
        begin = f"&key-marker={quote(unquote(page.tree.value('NextKeyMarker') or ''), safe='')}"
        begin += f"&version-id-marker={page.tree.value('NextVersionIdMarker') or ''}"
    entries = expected([*puts, *deleted], prefix, delimiter)
    assert sorted({key for key, _ in found} | set(groups), key=str.encode) == entries
    alone = [key for key in [*puts, *deleted] if key in entries and key not in groups]
    assert len(found) == len(alone)
    order = [(key.encode(), -(parse_version(version[:16]).revision or 0)) for key, version in found]
    assert order == sorted(set(order))


# ---- versions


async def test_versions_and_delete_markers_are_listed_newest_first() -> None:
    s3 = filled("a")
    s3.do(SetVersioning("bucket", "enabled"))
    second = s3.do(put("a", b"more data", bucket="bucket", owner=ROOT.name))
    marker = s3.do(DeleteObject("bucket", "a", owner=ROOT.name))
    assert isinstance(second, ObjectDone)
    assert isinstance(marker, ObjectDone)
    page = await s3.call("GET", "/bucket?versions")
    owner = f"<Owner><ID>{ROOT.name}</ID><DisplayName>root</DisplayName></Owner>"
    at = "<LastModified>2023-11-14T22:13:20.000Z</LastModified>"
    assert page.body.decode() == (
        '<?xml version="1.0" encoding="UTF-8"?>\n'
        '<ListVersionsResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Name>bucket</Name><Prefix></Prefix>'
        "<KeyMarker></KeyMarker><VersionIdMarker></VersionIdMarker><MaxKeys>1000</MaxKeys>"
        "<IsTruncated>false</IsTruncated>"
        f"<DeleteMarker><Key>a</Key><VersionId>{version_id_of(marker)}</VersionId><IsLatest>true</IsLatest>{at}{owner}"
        "</DeleteMarker>"
        f"<Version><Key>a</Key><VersionId>{version_id_of(second)}</VersionId><IsLatest>false</IsLatest>{at}"
        f"<ETag>&quot;{etag(b'more data')}&quot;</ETag><Size>9</Size>{owner}<StorageClass>STANDARD</StorageClass>"
        "</Version>"
        f"<Version><Key>a</Key><VersionId>null</VersionId><IsLatest>false</IsLatest>{at}"
        f"<ETag>&quot;{etag(b'data')}&quot;</ETag><Size>4</Size>{owner}<StorageClass>STANDARD</StorageClass>"
        "</Version></ListVersionsResult>"
    )


async def test_a_page_of_versions_can_start_within_a_key() -> None:
    s3 = filled("a", "a", "b", versioned=True)
    first = await s3.call("GET", "/bucket?versions&max-keys=1")
    assert truncated(first)
    key, version = first.tree.value("NextKeyMarker"), first.tree.value("NextVersionIdMarker")
    assert (key, version) == ("a", first.texts("Version", "VersionId")[0])
    second = await s3.call("GET", f"/bucket?versions&max-keys=1&key-marker={key}&version-id-marker={version}")
    assert (second.texts("Version"), second.texts("Version", "IsLatest")) == (["a"], ["false"])
    assert second.tree.value("VersionIdMarker") == version
    after = await s3.call("GET", "/bucket?versions&key-marker=a")
    assert after.texts("Version") == ["b"]


STEP = st.tuples(st.sampled_from(["enabled", "suspended", "put", "delete", "delete null"]), st.sampled_from("ab"))


@settings(max_examples=examples(60))
@given(st.lists(STEP, max_size=14), LIMIT)
async def test_the_next_markers_are_those_of_the_last_version(steps: list[tuple[str, str]], limit: int) -> None:
    s3 = filled("a", "b")
    for step, key in steps:
        do(s3, step, key)
    found: list[tuple[str, str]] = []
    async for page in pages(s3, limit):
        found += entries(page)
        if truncated(page):
            assert markers(page) == found[-1]
    assert found == entries(await s3.call("GET", "/bucket?versions"))


async def pages(s3: MemoryDialect, limit: int) -> AsyncIterator[HttpResponse]:
    """The pages of the bucket's versions. Each is requested after the caller has handled the previous one."""
    begin = ""
    while True:
        page = await s3.call("GET", f"/bucket?versions&max-keys={limit}{begin}")
        yield page
        if not truncated(page):
            return
        key, version = markers(page)
        begin = f"&key-marker={key}&version-id-marker={version}"


def markers(page: HttpResponse) -> tuple[str | None, str | None]:
    """The markers of the next page."""
    return page.tree.value("NextKeyMarker"), page.tree.value("NextVersionIdMarker")


def entries(page: HttpResponse) -> list[tuple[str, str]]:
    """Key and version id of all versions and delete markers."""
    shown = [node for node in page.tree.children if node.name in ("Version", "DeleteMarker")]
    return [(node.value("Key") or "", node.value("VersionId") or "") for node in shown]


@settings(max_examples=examples(100))
@given(st.lists(STEP, max_size=14), st.lists(STEP, min_size=10, max_size=10), st.integers(2, 4))
@example([("enabled", "a"), ("put", "a")], [("delete null", "a")], 2)
@example([("enabled", "a"), ("put", "a"), ("suspended", "a")], [("put", "a")], 2)
@example([("enabled", "a"), ("put", "a"), ("suspended", "a"), ("put", "a")], [("delete null", "a")], 2)
async def test_remaining_versions_are_listed_once_despite_changes_between_pages(
    steps: list[tuple[str, str]], between: list[tuple[str, str]], limit: int
) -> None:
    s3 = filled("a", "b")
    for step, key in steps:
        do(s3, step, key)
    before = revisions(s3)
    found: list[tuple[str, str]] = []
    async for page in pages(s3, limit):
        found += entries(page)
        if truncated(page) and between:
            do(s3, *between.pop())
    assert len(found) == len(set(found))
    remaining = before.items() & revisions(s3).items()
    assert {entry for entry, _ in remaining} <= set(found)


def revisions(s3: MemoryDialect) -> dict[tuple[str, str], int]:
    """The revision of each version, by its key and id."""
    listed = s3.meta.state.ask(ListVersions("bucket"))
    assert isinstance(listed, VersionsFound)
    return {(one.key, version_id_of(one)): one.revision for one in listed.versions}


def do(s3: MemoryDialect, step: str, key: str) -> None:
    match step:
        case "put":
            s3.do(put(key, bucket="bucket"))
        case "delete":
            s3.do(DeleteObject("bucket", key))
        case "delete null":
            s3.do(DeleteObject("bucket", key, which=VersionSelector(None)))
        case "enabled" | "suspended":
            s3.do(SetVersioning("bucket", step))


async def test_a_null_version_can_be_a_marker_by_its_revision() -> None:
    s3 = filled()
    s3.do(SetVersioning("bucket", "enabled"))
    oldest = s3.do(put("a", bucket="bucket"))
    s3.do(SetVersioning("bucket", "suspended"))
    null = s3.do(put("a", bucket="bucket"))
    s3.do(SetVersioning("bucket", "enabled"))
    s3.do(put("a", bucket="bucket"))
    assert isinstance(oldest, ObjectDone)
    assert isinstance(null, ObjectDone)
    for marker in ("null", f"{null.revision:016x}"):
        page = await s3.call("GET", f"/bucket?versions&key-marker=a&version-id-marker={marker}")
        assert entries(page) == [("a", version_id_of(oldest))]


async def test_the_oldest_null_version_can_be_a_marker() -> None:
    s3 = filled("a", "b")
    s3.do(SetVersioning("bucket", "enabled"))
    s3.do(put("a", bucket="bucket"))
    page = await s3.call("GET", "/bucket?versions&key-marker=a&version-id-marker=null")
    assert page.texts("Version") == ["b"]


# ---- uploads


def upload(s3: MemoryDialect, key: str, **more: object) -> str:
    done = s3.do(CreateUpload("bucket", key, b"12345678", "text/plain", owner=ALICE.name, **more))  # type: ignore[arg-type]
    assert isinstance(done, UploadDone)
    return done.upload.upload_id.hex()


async def test_a_page_of_uploads_is_like_s3s() -> None:
    s3 = MemoryDialect()
    s3.bucket(owner=ALICE)
    first, second = upload(s3, "a", checksum=("CRC32", "COMPOSITE")), upload(s3, "a")
    upload(s3, "b/c")
    page = await s3.call("GET", "/bucket?uploads&delimiter=/", by=ALICE)
    identity = f"<ID>{ALICE.name}</ID><DisplayName>Alice</DisplayName>"
    rest = (
        f"<Initiator>{identity}</Initiator><Owner>{identity}</Owner><StorageClass>STANDARD</StorageClass>"
        "<Initiated>2023-11-14T22:13:20.000Z</Initiated>"
    )
    assert page.body.decode() == (
        '<?xml version="1.0" encoding="UTF-8"?>\n'
        '<ListMultipartUploadsResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Bucket>bucket</Bucket>'
        "<KeyMarker></KeyMarker><UploadIdMarker></UploadIdMarker><NextKeyMarker></NextKeyMarker>"
        "<NextUploadIdMarker></NextUploadIdMarker><Prefix></Prefix><MaxUploads>1000</MaxUploads>"
        "<Delimiter>/</Delimiter><IsTruncated>false</IsTruncated>"
        f"<Upload><Key>a</Key><UploadId>{first}</UploadId>{rest}"
        "<ChecksumAlgorithm>CRC32</ChecksumAlgorithm><ChecksumType>COMPOSITE</ChecksumType></Upload>"
        f"<Upload><Key>a</Key><UploadId>{second}</UploadId>{rest}</Upload>"
        "<CommonPrefixes><Prefix>b/</Prefix></CommonPrefixes></ListMultipartUploadsResult>"
    )


async def test_a_page_of_uploads_can_start_within_a_key() -> None:
    s3 = MemoryDialect()
    s3.bucket()
    ids = [upload(s3, key) for key in ("a", "a", "b/1", "b/2", "c")]
    found: list[tuple[str, str]] = []
    groups: list[str] = []
    begin = ""
    while True:
        page = await s3.call("GET", f"/bucket?uploads&delimiter=/&max-uploads=1{begin}")
        found += zip(page.texts("Upload"), page.texts("Upload", "UploadId"), strict=True)
        groups += prefixes(page)
        if not truncated(page):
            break
        begin = f"&key-marker={page.tree.value('NextKeyMarker')}"
        begin += f"&upload-id-marker={page.tree.value('NextUploadIdMarker')}"
    assert found == [("a", ids[0]), ("a", ids[1]), ("c", ids[4])]
    assert groups == ["b/"]
    after = await s3.call("GET", "/bucket?uploads&key-marker=a")
    assert after.texts("Upload") == ["b/1", "b/2", "c"]


async def test_an_upload_marker_without_a_key_marker_is_ignored() -> None:
    s3 = MemoryDialect()
    s3.bucket()
    upload(s3, "a")
    page = await s3.call("GET", "/bucket?uploads&upload-id-marker=nonsense")
    assert (page.texts("Upload"), page.tree.value("UploadIdMarker")) == (["a"], "")


async def test_a_page_of_uploads_can_have_a_limit_of_zero() -> None:
    page = await filled().call("GET", "/bucket?uploads&max-uploads=0")
    assert (page.tree.value("MaxUploads"), truncated(page)) == ("0", False)


async def test_uploads_with_control_characters_in_their_keys_can_be_parsed_and_paged() -> None:
    s3 = MemoryDialect()
    s3.bucket()
    keys = ["a\x01", "a\x01", "a\x02", "ab"]
    ids = [upload(s3, key) for key in keys]
    found, begin = [], ""
    for _ in keys:
        page = await s3.call("GET", f"/bucket?uploads&max-uploads=1{begin}")
        found += zip(page.texts("Upload"), page.texts("Upload", "UploadId"), strict=True)
        begin = f"&key-marker={quote(page.tree.value('NextKeyMarker') or '')}"
        begin += f"&upload-id-marker={page.tree.value('NextUploadIdMarker')}"
    assert found == list(zip(["a\ufffd"] * 3 + ["ab"], ids, strict=True))
    exact = await s3.call("GET", "/bucket?uploads&encoding-type=url")
    assert list(map(unquote, exact.texts("Upload"))) == keys
