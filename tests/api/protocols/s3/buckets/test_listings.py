"""Listings of objects through the whole dialect except signatures: pages, markers and their elements."""

from urllib.parse import quote, unquote

import pytest
from hypothesis import given, settings

from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.model import Checksum
from tests.api.protocols.s3.dialect_client import ROOT, MemoryDialect
from tests.api.protocols.s3.filled_buckets import (
    DELIMITER,
    GONE,
    LIMIT,
    NAMES,
    PREFIX,
    delete,
    expected,
    filled,
    keys,
    prefixes,
    query,
    truncated,
)
from tests.examples import examples
from tests.metaraft.metadata import etag, put

# ---- documents


async def test_a_page_of_list_objects_is_like_s3s() -> None:
    s3 = filled("a", "b/c")
    found = await s3.call("GET", "/bucket?delimiter=/&max-keys=7")
    owner = f"<Owner><ID>{ROOT.name}</ID><DisplayName>root</DisplayName></Owner>"
    assert found.body.decode() == (
        '<?xml version="1.0" encoding="UTF-8"?>\n'
        '<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Name>bucket</Name><Prefix></Prefix>'
        "<Marker></Marker><MaxKeys>7</MaxKeys><Delimiter>/</Delimiter><IsTruncated>false</IsTruncated>"
        f"<Contents><Key>a</Key><LastModified>2023-11-14T22:13:20.000Z</LastModified>"
        f"<ETag>&quot;{etag(b'data')}&quot;</ETag><Size>4</Size>{owner}<StorageClass>STANDARD</StorageClass></Contents>"
        "<CommonPrefixes><Prefix>b/</Prefix></CommonPrefixes></ListBucketResult>"
    )
    assert found.headers["content-type"] == "application/xml"


async def test_a_page_of_list_objects_v2_is_like_s3s() -> None:
    s3 = filled("a", "b", "c")
    found = await s3.call("GET", "/bucket?list-type=2&max-keys=1&start-after=a&prefix=")
    token = found.tree.value("NextContinuationToken")
    assert found.body.decode() == (
        '<?xml version="1.0" encoding="UTF-8"?>\n'
        '<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Name>bucket</Name><Prefix></Prefix>'
        f"<StartAfter>a</StartAfter><NextContinuationToken>{token}</NextContinuationToken><KeyCount>1</KeyCount>"
        "<MaxKeys>1</MaxKeys><IsTruncated>true</IsTruncated>"
        f"<Contents><Key>b</Key><LastModified>2023-11-14T22:13:20.000Z</LastModified>"
        f"<ETag>&quot;{etag(b'data')}&quot;</ETag><Size>4</Size><StorageClass>STANDARD</StorageClass></Contents>"
        "</ListBucketResult>"
    )
    followed = await s3.call("GET", f"/bucket?list-type=2&start-after=a&continuation-token={token}")
    assert keys(followed) == ["c"]
    assert followed.tree.value("ContinuationToken") == token
    assert followed.tree.value("StartAfter") == "a"


async def test_list_objects_v2_returns_owners_on_request() -> None:
    s3 = filled("a")
    assert b"<Owner>" in (await s3.call("GET", "/bucket?list-type=2&fetch-owner=true")).body
    for parameter in ("", "&fetch-owner=false", "&fetch-owner="):
        assert b"<Owner>" not in (await s3.call("GET", f"/bucket?list-type=2{parameter}")).body


async def test_the_first_checksum_that_s3_supports_is_listed() -> None:
    s3 = MemoryDialect()
    s3.bucket()
    one = put("a", bucket="bucket")
    checksums = {"CRC32": Checksum(b"1234", "COMPOSITE"), "SHA256": Checksum(b"2" * 32)}
    s3.do(type(one)(**{name: getattr(one, name) for name in one.__struct_fields__} | {"checksums": checksums}))
    shown = "<ChecksumAlgorithm>CRC32</ChecksumAlgorithm><ChecksumType>COMPOSITE</ChecksumType><Size>"
    for target in ("/bucket", "/bucket?list-type=2", "/bucket?versions"):
        assert shown.encode() in (await s3.call("GET", target)).body


async def test_keys_are_escaped_or_url_encoded() -> None:
    names = ['<&>"', "a b+c", "dir/ä%/\x0a", "ctrl\x01"]
    s3 = filled(*names)
    plain = await s3.call("GET", "/bucket")
    assert b"<Key>&lt;&amp;&gt;&quot;</Key>" in plain.body
    assert b"<Key>ctrl&#x1;</Key>" in plain.body
    encoded = await s3.call("GET", "/bucket?encoding-type=url")
    assert encoded.tree.value("EncodingType") == "url"
    assert keys(encoded) == [quote(name, safe="/") for name in sorted(names)]


@pytest.mark.parametrize(
    ("target", "elements"),
    [
        ("/bucket?prefix=%3C+&delimiter=%26%2F&marker=%3C+a", ("Prefix", "Delimiter", "Marker")),
        ("/bucket?list-type=2&prefix=%3C+&delimiter=%26%2F&start-after=%3C+a", ("Prefix", "Delimiter", "StartAfter")),
        ("/bucket?versions&prefix=%3C+&delimiter=%26%2F&key-marker=%3C+a", ("Prefix", "Delimiter", "KeyMarker")),
        ("/bucket?uploads&prefix=%3C+&delimiter=%26%2F&key-marker=%3C+a", ("Prefix", "Delimiter", "KeyMarker")),
    ],
)
async def test_parameters_are_repeated_in_the_same_encoding(target: str, elements: tuple[str, ...]) -> None:
    s3 = filled()
    plain, encoded = await s3.call("GET", target), await s3.call("GET", f"{target}&encoding-type=url")
    assert [plain.tree.value(name) for name in elements] == ["< ", "&/", "< a"]
    assert [encoded.tree.value(name) for name in elements] == ["%3C%20", "%26/", "%3C%20a"]


# ---- entries (cases of ceph's s3-tests and of S3's documentation)


async def test_a_delimiter_groups_keys_after_the_prefix() -> None:
    s3 = filled("asdf", "boo/bar", "boo/baz/xyzzy", "cquux/thud", "cquux/bla")
    marker = ""
    for key, group in (("asdf", None), (None, "boo/"), (None, "cquux/")):
        page = await s3.call("GET", f"/bucket?delimiter=/&max-keys=1&marker={marker}")
        assert keys(page) + prefixes(page) == [key or group]
        assert prefixes(page) == ([group] if group else [])
        marker = page.tree.value("NextMarker") or ""
    assert marker == ""
    page = await s3.call("GET", "/bucket?delimiter=/&max-keys=2")
    assert (keys(page), prefixes(page), page.tree.value("NextMarker")) == (["asdf"], ["boo/"], "boo/")
    page = await s3.call("GET", "/bucket?prefix=boo/&delimiter=/&max-keys=1")
    assert (keys(page), page.tree.value("NextMarker")) == (["boo/bar"], "boo/bar")
    page = await s3.call("GET", "/bucket?prefix=boo/&delimiter=/")
    assert (keys(page), prefixes(page), truncated(page)) == (["boo/bar"], ["boo/baz/"], False)


async def test_a_key_equal_to_the_prefix_is_listed() -> None:
    s3 = filled("asdf/")
    page = await s3.call("GET", "/bucket?prefix=asdf/&delimiter=/")
    assert (keys(page), prefixes(page)) == (["asdf/"], [])


@pytest.mark.parametrize(
    ("delimiter", "found"),
    [
        ("a", (["foo"], ["ba", "ca"])),
        ("%25", (["bar", "baz", "cab", "foo"], [])),
        ("%0a", (["bar", "baz", "cab", "foo"], [])),
        ("ar", (["baz", "cab", "foo"], ["bar"])),
        ("x" * 2000, (["bar", "baz", "cab", "foo"], [])),
    ],
)
async def test_a_delimiter_can_be_any_text(delimiter: str, found: tuple[list[str], list[str]]) -> None:
    s3 = filled("bar", "baz", "cab", "foo")
    page = await s3.call("GET", f"/bucket?list-type=2&delimiter={delimiter}")
    assert (keys(page), prefixes(page)) == found
    assert page.tree.value("KeyCount") == str(len(found[0]) + len(found[1]))


async def test_empty_delimiters_and_markers_are_ignored() -> None:
    s3 = filled("a", "b")
    page = await s3.call("GET", "/bucket?delimiter=&marker=&prefix=")
    assert keys(page) == ["a", "b"]
    assert page.tree.find("Delimiter") is None
    assert (page.tree.value("Marker"), page.tree.value("Prefix")) == ("", "")
    page = await s3.call("GET", "/bucket?list-type=2&continuation-token=&start-after=")
    assert keys(page) == ["a", "b"]
    assert (page.tree.value("ContinuationToken"), page.tree.value("StartAfter")) == ("", "")


async def test_a_marker_does_not_have_to_be_a_key() -> None:
    s3 = filled("bar", "baz", "foo", "quxx")
    assert keys(await s3.call("GET", "/bucket?marker=blah")) == ["foo", "quxx"]
    assert keys(await s3.call("GET", "/bucket?marker=zzz")) == []
    assert keys(await s3.call("GET", "/bucket?list-type=2&start-after=%0a")) == ["bar", "baz", "foo", "quxx"]


async def test_without_a_delimiter_there_is_no_next_marker() -> None:
    s3 = filled("a", "b", "c")
    page = await s3.call("GET", "/bucket?max-keys=2")
    assert (truncated(page), page.tree.find("NextMarker")) == (True, None)


@pytest.mark.parametrize("target", ["/bucket?", "/bucket?list-type=2&", "/bucket?versions&"])
async def test_a_page_can_have_a_limit_of_zero(target: str) -> None:
    page = await filled("a").call("GET", f"{target}max-keys=0")
    assert (page.tree.value("MaxKeys"), truncated(page)) == ("0", False)
    assert b"<Key>" not in page.body
    assert (await MemoryDialect().call("GET", f"{target}max-keys=0")).code == "NoSuchBucket"


@pytest.mark.exhaustive
async def test_a_page_has_at_most_1000_keys() -> None:
    s3 = filled(*(f"{number:05}" for number in range(1001)))
    for parameters in ("", "max-keys=1001", "max-keys=2147483647"):
        page = await s3.call("GET", f"/bucket?{parameters}")
        assert (len(keys(page)), page.tree.value("MaxKeys"), truncated(page)) == (1000, "1000", True)
    assert keys(await s3.call("GET", "/bucket?marker=00999")) == ["01000"]


@pytest.mark.parametrize("value", ["", "-1", "blah", "1.5", "2147483648", "9" * 30, "%2B1", "%D9%A3"])
@pytest.mark.parametrize("target", ["max-keys=", "list-type=2&max-keys=", "versions&max-keys=", "uploads&max-uploads="])
async def test_an_invalid_limit_is_an_invalid_argument(target: str, value: str) -> None:
    refused = await filled().call("GET", f"/bucket?{target}{value}")
    assert (refused.status, refused.code) == (400, "InvalidArgument")
    name = target.rpartition("&")[2].removesuffix("=")
    assert refused.tree.value("ArgumentName") == name
    message = f"Argument {name} must be an integer between 0 and 2147483647"
    assert refused.tree.value("Message") == message


@pytest.mark.parametrize(
    "parameters",
    [
        "encoding-type=base64",
        "encoding-type=",
        "prefix=a%00",
        "delimiter=%00",
        "marker=a%00b",
        "prefix=" + "x" * 1025,
        "marker=" + "x" * 1026,
        "list-type=2&continuation-token=nonsense",
        "list-type=2&continuation-token=MQ",
        "list-type=2&continuation-token=" + "A" * 9000,
        "list-type=2&start-after=%00",
        "versions&version-id-marker=null",
        "versions&key-marker=a&version-id-marker=nonsense",
        "uploads&key-marker=a&upload-id-marker=nonsense",
    ],
)
async def test_invalid_parameters_of_listings_are_invalid_arguments(parameters: str) -> None:
    assert (await filled().call("GET", f"/bucket?{parameters}")).code == "InvalidArgument"


async def test_an_invalid_token_has_s3s_message() -> None:
    refused = await filled().call("GET", "/bucket?list-type=2&continuation-token=1ueGcxLPRx1Tr%2FXYExHnhbYLgveDs2J")
    assert refused.tree.value("Message") == "The continuation token provided is incorrect"


async def test_a_page_is_not_truncated_when_only_deleted_keys_follow() -> None:
    s3 = filled("a", "b", "c/1", "c/2", versioned=True)
    for key in ("b", "c/1", "c/2"):
        s3.do(DeleteObject("bucket", key))
    for target in ("/bucket?max-keys=1", "/bucket?list-type=2&max-keys=1", "/bucket?max-keys=1&delimiter=/"):
        page = await s3.call("GET", target)
        assert (keys(page), truncated(page)) == (["a"], False)
    s3.do(put("c/3", bucket="bucket"))
    page = await s3.call("GET", "/bucket?max-keys=1&delimiter=/")
    assert (keys(page), truncated(page), page.tree.value("NextMarker")) == (["a"], True, "a")
    page = await s3.call("GET", "/bucket?max-keys=1&delimiter=/&marker=a")
    assert (prefixes(page), truncated(page)) == (["c/"], False)


# ---- comparison with a simple model


async def all_pages(s3: MemoryDialect, target: str) -> list[list[str]]:
    """The entries of each page, requested like a client does."""
    pages: list[list[str]] = []
    begin = ""
    while True:
        page = await s3.call("GET", f"{target}&encoding-type=url{begin}")
        listed = keys(page)
        pages.append(sorted([unquote(text) for text in listed + prefixes(page)], key=str.encode))
        if not truncated(page):
            return pages
        token, marker = page.tree.value("NextContinuationToken"), page.tree.value("NextMarker")
        begin = f"&continuation-token={token}" if token else f"&marker={quote_again(marker or listed[-1])}"


def quote_again(encoded: str) -> str:
    return quote(unquote(encoded), safe="")


@settings(max_examples=examples(60))
@given(NAMES, GONE, PREFIX, DELIMITER, LIMIT)
async def test_pages_are_full_and_together_the_whole_listing(
    names: set[str], deleted: set[str], prefix: str, delimiter: str, limit: int
) -> None:
    s3 = filled(*(names | deleted), versioned=True)
    delete(s3, deleted)
    entries = expected(names - deleted, prefix, delimiter)
    pages = [entries[start : start + limit] for start in range(0, len(entries), limit)] or [[]]
    parameters = query(prefix=prefix, delimiter=delimiter, max_keys=limit)
    assert await all_pages(s3, f"/bucket?{parameters}") == pages
    assert await all_pages(s3, f"/bucket?list-type=2&{parameters}") == pages


@settings(max_examples=examples(60))
@given(NAMES, GONE, PREFIX, DELIMITER, LIMIT)
async def test_pages_that_end_early_are_together_the_whole_listing(
    names: set[str], deleted: set[str], prefix: str, delimiter: str, limit: int
) -> None:
    s3 = filled(*(names | deleted), versioned=True, hurried=True)
    delete(s3, deleted)
    entries = expected(names - deleted, prefix, delimiter)
    parameters = query(prefix=prefix, delimiter=delimiter, max_keys=limit)
    for target in (f"/bucket?{parameters}", f"/bucket?list-type=2&{parameters}"):
        pages = await all_pages(s3, target)
        assert [entry for page in pages for entry in page] == entries
        assert all(len(page) <= limit for page in pages)


async def test_a_page_that_ends_early_always_has_a_next_marker() -> None:
    s3 = filled("a", "b", "c", "d", "e", hurried=True, versioned=True)
    delete(s3, {"a", "b", "c"})
    page = await s3.call("GET", "/bucket")
    assert (keys(page), truncated(page), page.tree.value("NextMarker")) == ([], True, "c")
    page = await s3.call("GET", "/bucket?marker=c")
    assert (keys(page), truncated(page)) == (["d", "e"], False)
