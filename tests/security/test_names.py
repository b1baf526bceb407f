"""A name means one object, the one that was authorized (S12), and only who may know learns whether it exists (S13)."""

import io
import re
import tarfile

from api.protocols.s3.protocol import xml
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.signed_client import ANN_DATA, BOB_DATA, TwoUsers, code, two_users
from tests.http_response import HttpResponse
from tests.security.anns_bucket import BOB, ENABLED, FORM, allow, anns_form, bobs_form, keys, use_acls

NAMES = (
    "..",
    "../bobs/k",
    "a/../../bobs/k",
    "%2e%2e%2fbobs%2fk",
    "%252e%252e%252fbobs%252fk",
    "..%5Cbobs%5Ck",
    "%2Fbobs%2Fk",
    "/bobs/k",
    "./k",
    "a//b",
    "%5c",
    "+",
    "%2B",
    "k%3FversionId=null",
)


def deletion(names: set[str]) -> bytes:
    """The body of DeleteObjects."""
    objects = "".join(f"<Object><Key>{xml.escape(key)}</Key></Object>" for key in sorted(names))
    return f"<Delete>{objects}</Delete>".encode()


# ---- S12


async def test_s12_any_key_is_stored_in_the_authorized_bucket() -> None:
    """In the path, in the source of a copy, in DeleteObjects, and in a form."""
    async with two_users() as on:
        for name in NAMES:
            data = name.encode()
            assert (await on.ann("PUT", f"/anns/{name}", data)).status == 200, name
            source = f"anns/{name.replace('+', '%2B')}"  # a plus is a space there
            assert (await on.ann("PUT", "/anns/copy", headers={"x-amz-copy-source": source})).status == 200
            assert (await on.ann("GET", "/anns/copy")).body == data
        found = {key or "" for key in await keys(on)} - {"k", "copy"}
        assert "../bobs/k" in found
        assert "%2e%2e%2fbobs%2fk" in found
        for key in found:
            fields = anns_form({"key": key})
            answer = await on.anonymous("POST", "/anns", browser_forms.body(fields, b"form"), FORM)
            assert answer.status == 204
        await on.check()
        document = deletion(found)
        assert (await on.ann("POST", "/anns?delete", document, {"content-md5": md5(document)})).status == 200
        assert await keys(on) == ["copy", "k"]
        await on.check()


async def test_s12_a_right_to_a_prefix_is_one_to_the_names_that_begin_with_it() -> None:
    """No name leads out of it, however it is written and whatever it is sent in."""
    leading_out = ("../k", "%2e%2e/k", "..%2Fk", "a/../../k", "./../k", "/../k", "..%5Ck", "%2e%2e%2fk")
    async with two_users() as on:
        await allow(on, BOB, ["s3:PutObject", "s3:GetObject", "s3:DeleteObject"], "/public/*")
        written = set()
        for name in leading_out:
            assert (await on.bob("PUT", f"/anns/public/{name}", b"Bob's")).status == 200
            copied = await on.bob("PUT", "/bobs/copy", headers={"x-amz-copy-source": f"anns/public/{name}"})
            assert copied.status == 200, name
            assert (await on.bob("GET", "/bobs/copy")).body == b"Bob's"
        written = {key or "" for key in await keys(on)} - {"k"}
        assert all(key.startswith("public/") for key in written)
        for key in written:
            body = browser_forms.body(bobs_form(on, {"key": key}), b"Bob's form")
            assert (await on.anonymous("POST", "/anns", body, FORM)).status == 204
        for key in ("k", "/public/a", "./public/a", "other/../public/a", "publi%63/a", "Public/a", "public"):
            body = browser_forms.body(bobs_form(on, {"key": key}), b"Bob's form")
            assert (await on.anonymous("POST", "/anns", body, FORM)).status == 403, key
            if "%" not in key:  # in a path it is an encoded `c`
                assert (await on.bob("PUT", f"/anns/{key}", b"Bob's")).status == 403, key
        document = deletion(written | {"k", "public/../k", "other/../public/a"})
        answer = await on.bob("POST", "/anns?delete", document, {"content-md5": md5(document)})
        refused = xml.parse(answer.body, "DeleteResult").all("Error")
        assert {node.value("Key") for node in refused} == {"k", "other/../public/a"}
        assert await keys(on) == ["k"]
        assert (await on.ann("GET", "/anns/k")).body == ANN_DATA


async def test_s12_no_path_leads_out_of_a_public_prefix() -> None:
    async with two_users() as on:
        assert (await on.ann("PUT", "/anns/public/a", b"open")).status == 200
        await allow(on, "*", "s3:GetObject", "/public/*")
        assert (await on.anonymous("GET", "/anns/public/a")).body == b"open"
        for path in ("../k", "%2e%2e/k", "..%2Fk", "a/../../k", "./../k", "/../k", "..%5Ck", "%2e%2e%2fk"):
            for start in ("/anns/public/", "/buckets/anns/objects/public/"):
                answer = await on.anonymous("GET", start + path)
                assert answer.status in (400, 401, 403), path
                assert ANN_DATA not in answer.body


async def test_s12_no_path_or_host_reaches_another_bucket_than_the_authorized_one() -> None:
    async with two_users() as on:
        for host, target in (
            ("test", "/anns/../bobs/k"),
            ("test", "/anns%2F..%2Fbobs/k"),
            ("test", "/./bobs/k"),
            ("test", "//bobs/k"),
            ("test", "/%62obs/k"),
            ("test", "/BOBS/k"),
            ("test", "/bobs%00/k"),
            ("bobs.s3.localhost", "/k"),
            ("BOBS.s3.localhost:9000", "/k"),
            ("bobs.s3.localhost.", "/k"),
            ("bobs.s3.localhost:", "/k"),
            ("anns.s3.localhost", "/../bobs/k"),
            ("anns.s3.localhost.", "/bobs/k"),
            ("anns.s3.localhost:", "/bobs/k"),
            (".s3.localhost", "/bobs/k"),
            ("anns,bobs.s3.localhost", "/k"),
            ("objects.s3.localhost", "/bobs/k"),
        ):
            for method in ("GET", "HEAD", "PUT", "DELETE"):
                answer = await on.ann(method, target, host=host)
                assert BOB_DATA not in answer.body, (host, target)
        await on.check()


async def test_s12_a_host_with_a_trailing_dot_or_an_empty_port_names_the_same_bucket() -> None:
    """Otherwise the request would reach the bucket that its path begins with."""
    async with two_users() as on:
        assert (await on.ann("PUT", "/other")).status == 200
        for number, host in enumerate(("anns.s3.localhost.", "anns.s3.localhost:", "ANNS.S3.localhost.:80")):
            assert (await on.ann("PUT", f"/other/{number}", b"x", host=host)).status == 200
            assert (await on.ann("GET", f"/anns/other/{number}")).body == b"x"
        assert (await on.ann("GET", "/minio/health/live", host="anns.s3.localhost")).status == 404
        assert (await on.ann("PUT", "/minio/health/live", b"x", host="anns.s3.localhost")).status == 200
        assert (await on.ann("GET", "/anns/minio/health/live")).body == b"x"
        assert (await on.anonymous("GET", "/minio/health/live")).status == 200


async def test_s12_an_archive_is_one_object_whatever_names_it_contains() -> None:
    """Comparable stores unpack one if a header says so. Here that needs `s3.like_minio`."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name in ("../bobs/k", "/bobs/k", "k", "a/../../bobs/k"):
            member = tarfile.TarInfo(name)
            member.size = 6
            tar.addfile(member, io.BytesIO(b"stolen"))
    async with two_users() as on:
        for name, statuses in (
            ("x-amz-meta-rustfs-snowball-auto-extract", (200, 404)),
            ("x-amz-meta-snowball-auto-extract", (501, 404)),
            ("x-minio-extract", (501, 501)),
        ):
            assert (await on.ann("PUT", "/anns/a.tar", archive.getvalue(), {name: "true"})).status == statuses[0]
            assert await keys(on) == ["a.tar", "k"]
            assert (await on.ann("GET", "/anns/a.tar")).body == archive.getvalue()
            assert (await on.ann("GET", "/anns/a.tar/k", headers={name: "true"})).status == statuses[1]
        assert (await on.ann("GET", "/anns/k")).body == ANN_DATA
        await on.check()


# ---- S13

CONDITIONS: tuple[dict[str, str], ...] = (
    {},
    {"if-match": "*"},
    {"if-match": '"x"'},
    {"if-none-match": "*"},
    {"if-modified-since": "Thu, 01 Jan 1970 00:00:00 GMT"},
    {"if-modified-since": "Fri, 01 Jan 2100 00:00:00 GMT"},
    {"if-unmodified-since": "Thu, 01 Jan 1970 00:00:00 GMT"},
    {"range": "bytes=900-"},
    {"x-amz-expected-bucket-owner": "ann-id"},
)


def shown(answer: HttpResponse) -> tuple[object, ...]:
    """All of a response but its ids and the path of the request, which it repeats."""
    body = re.sub(rb"<(Resource|RequestId)>[^<]*</\1>", b"", answer.body)
    headers = {name: value for name, value in answer.headers.items() if not name.endswith("request-id")}
    return answer.status, tuple(sorted(headers.items())), body


async def make_deleted(on: TwoUsers, key: str) -> None:
    """Leave a delete marker and an older version of a key."""
    assert (await on.ann("PUT", "/anns?versioning", ENABLED)).status == 200
    assert (await on.ann("PUT", f"/anns/{key}", b"old")).status == 200
    assert (await on.ann("DELETE", f"/anns/{key}")).status == 204


async def test_s13_anonymous_requests_get_the_same_error_for_existing_and_missing_objects() -> None:
    """To the byte, also in a bucket of which a policy or a list has made a part public."""
    async with two_users() as on:
        await make_deleted(on, "d")
        for setting in ("private", "policy", "list"):
            if setting == "policy":
                await allow(on, "*", ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"], "/public/*")
            if setting == "list":
                await use_acls(on)
                assert (await on.ann("PUT", "/anns/open", b"open", {"x-amz-acl": "public-read"})).status == 200
                assert (await on.anonymous("GET", "/anns/open")).body == b"open"
            for method in ("GET", "HEAD", "PUT", "DELETE"):
                seen = {
                    shown(await on.anonymous(method, target, headers=condition))
                    for target in ("/anns/k", "/anns/n", "/anns/d")
                    for condition in CONDITIONS
                }
                assert [answer[0] for answer in seen] == [403], (setting, method, seen)
            for query in ("versionId=null", "tagging", "acl"):
                seen = {shown(await on.anonymous("GET", f"/anns/{key}?{query}")) for key in "knd"}
                assert [answer[0] for answer in seen] == [403], (setting, query, seen)


async def test_s13_who_may_read_a_part_of_a_bucket_learns_nothing_about_the_rest() -> None:
    async with two_users() as on:
        for resource in ("/public/*", "/*"):  # with the second, `k` is public, and still nobody may list
            await allow(on, "*", "s3:GetObject", resource)
            missing = [await on.anonymous("GET", f"/anns/{key}") for key in ("x", "y/z")]
            assert {(answer.status, code(answer)) for answer in missing} == {(403, "AccessDenied")}
            assert (await on.anonymous("GET", "/buckets/anns/objects/x")).status == 401
        assert (await on.anonymous("GET", "/anns/k")).body == ANN_DATA
        await allow(on, "*", "s3:GetObject", "/public/*")
        for condition in CONDITIONS:
            for send in (on.anonymous, on.bob):
                there, missing_ = [await send("GET", f"/anns/{key}", b"", condition) for key in ("k", "x")]
                assert there.status == 403
                assert shown(there) == shown(missing_)
            start = "/buckets/anns/objects/"
            there, missing_ = [await on.anonymous("GET", start + key, b"", condition) for key in ("k", "x")]
            assert there.status == missing_.status == 401
            assert len(there.body) == len(missing_.body)
            assert there.headers.keys() == missing_.headers.keys()
