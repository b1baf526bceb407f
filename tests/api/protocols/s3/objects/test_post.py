"""PostObject on a whole cluster: stored objects, responses, and refused forms."""

import base64
import hashlib
import itertools
from collections.abc import Callable, Iterable
from copy import replace
from random import Random
from xml.etree import ElementTree

import pytest
import trio

from api.core.access.call import Call
from api.core.access.keyring import CachedKey
from api.core.access.principal import Principal
from api.protocols.s3.objects.post import FormUploadHandler
from api.protocols.s3.permissions.acls import AclResolver
from api.protocols.s3.permissions.new_objects import NewObjectAuthorizer
from api.protocols.s3.protocol.address import object_url
from api.protocols.s3.protocol.errors import STATUS
from api.runtime.http.messages import Request
from api.runtime.http.ranges import Span
from cluster.errors import Refused
from metaraft.protocol.model import Version
from tests.api.local_metadata import access_over
from tests.api.protocols.s3.browser_forms import BOUNDARY, CONTENT_TYPE, Condition, body, part, signed, signed_v2
from tests.api.protocols.s3.example_requests import TAGS
from tests.api.refusals import raises_code
from tests.api.whole_cluster import ACCESS, SECRET, WholeCluster, running_cluster
from tests.http_response import HttpResponse
from tests.steady import skip_idle_time

ROOT = Principal(ACCESS, "root")
LARGE = Random(2).randbytes(9 * 1024 * 1024 + 17)
NAME = {"key": "a"}
TRACE = "00" * 8


def call() -> Call:
    return Call(ROOT, trio.current_time() + 10, TRACE)


async def post(
    cluster: WholeCluster, form: bytes | list[bytes], bucket: str = "default", **headers: str
) -> HttpResponse:
    sent = {"content-type": CONTENT_TYPE, **{name.replace("_", "-"): value for name, value in headers.items()}}
    return await cluster.call("POST", f"/{bucket}", form, sent, key=None)


async def stored(cluster: WholeCluster, key: str, bucket: str = "default") -> tuple[Version, bytes]:
    """The current version and its data."""
    objects = cluster.apps.operations.objects
    found = await objects.find(bucket, key, call(), with_holders=True)
    content = objects.open_content(found, Span(0, found.version.size), call())
    if isinstance(content, bytes):
        return found.version, content
    async with content() as pieces:
        return found.version, b"".join([bytes(piece) async for piece in pieces])


async def nothing_stored(cluster: WholeCluster, bucket: str = "default") -> bool:
    """Whether a bucket is empty."""
    return not (await cluster.apps.operations.listing.list_objects(bucket, "", "", "", 10, call())).objects


def refused(answer: HttpResponse, status: int, code: str) -> dict[str, str]:
    """The elements of the error, which must have this status and code."""
    assert (answer.status, answer.headers["x-error-code"]) == (status, code), (answer.status, answer.body)
    root = ElementTree.fromstring(answer.body)
    assert root.tag == "Error"
    found = {child.tag: child.text or "" for child in root}
    assert found["Code"] == code
    return found


async def test_a_signed_form_stores_its_file_with_the_metadata_in_its_fields() -> None:
    fields = {
        "key": "dir/blé.txt",
        "acl": "private",
        "Content-Type": "text/x",
        "Cache-Control": "no-cache",
        "content-disposition": "inline",
        "x-amz-meta-Colour": "blé",
        "x-amz-storage-class": "STANDARD",
        "x-amz-website-redirect-location": "/elsewhere",
        "tagging": "<Tagging><TagSet><Tag><Key>k</Key><Value>v</Value></Tag></TagSet></Tagging>",
    }
    async with running_cluster() as cluster:
        for file in (b"", b"hello", LARGE):
            form = body(signed("default", fields), file)
            answer = await post(cluster, [form[at : at + 100_000] for at in range(0, len(form), 100_000)])
            assert (answer.status, answer.body) == (204, b"")
            etag = hashlib.md5(file).hexdigest()
            assert answer.headers["etag"] == f'"{etag}"'
            assert answer.headers["location"] == "http://test/default/dir%2Fbl%C3%A9.txt"
            assert "x-amz-checksum-crc64nvme" in answer.headers
            version, content = await stored(cluster, "dir/blé.txt")
            assert content == file
            assert (version.etag, version.owner, version.content_type) == (etag, ACCESS, "text/x")
            assert version.user_metadata == {"colour": "blé"}
            assert version.tags == {"k": "v"}
            assert version.headers == {
                "cache-control": "no-cache",
                "content-disposition": "inline",
                "x-amz-website-redirect-location": "/elsewhere",
            }


async def test_a_form_can_select_the_status_of_the_response() -> None:
    async with running_cluster() as cluster:
        for status, expected in (("200", 200), ("201", 201), ("204", 204), ("404", 204), ("", 204)):
            form = body(signed("default", {"key": "a&b", "success_action_status": status}), b"hi")
            answer = await post(cluster, form)
            assert answer.status == expected
            assert answer.headers["location"] == "http://test/default/a%26b"
            if expected != 201:
                assert answer.body == b""
                continue
            root = ElementTree.fromstring(answer.body)
            assert root.tag == "PostResponse"
            assert [(child.tag, child.text) for child in root] == [
                ("Location", "http://test/default/a%26b"),
                ("Bucket", "default"),
                ("Key", "a&b"),
                ("ETag", f'"{hashlib.md5(b"hi").hexdigest()}"'),
            ]
            assert answer.headers["content-type"] == "application/xml"


async def test_a_form_can_redirect_the_browser() -> None:
    query = f"bucket=default&key=a%2Fb%20%26c&etag=%22{hashlib.md5(b'hi').hexdigest()}%22"
    async with running_cluster() as cluster:
        for field in ("success_action_redirect", "redirect"):
            for target, location in (
                ("https://page.example/done", f"https://page.example/done?{query}"),
                ("http://page.example:81/?x=1#y", f"http://page.example:81/?x=1&{query}#y"),
            ):
                form = body(signed("default", {"key": "a/b &c", field: target, "success_action_status": "200"}), b"hi")
                answer = await post(cluster, form)
                assert (answer.status, answer.headers["location"], answer.body) == (303, location, b"")


INVALID_URLS: list[str] = [
    "",
    "/relative",
    "page.example",
    "ftp://page.example/",
    "javascript:alert(1)",
    "http:///path",
    "http://page.example:port/",
    "http://[bad/",
    "http://page.example/\r\nset-cookie: a=b",
    "http://page.example/ü",
]


async def test_an_invalid_redirect_url_is_ignored() -> None:
    async with running_cluster(chunkds=0) as cluster:
        for target in INVALID_URLS:
            answer = await post(cluster, body(signed("default", {**NAME, "success_action_redirect": target}), b"hi"))
            assert answer.status == 204
            assert answer.headers["location"] == "http://test/default/a"
            assert "set-cookie" not in answer.headers


async def test_the_filename_replaces_its_variable_in_the_key() -> None:
    conditions: list[Condition] = [{"bucket": "default"}, ["starts-with", "$key", "user/"]]
    async with running_cluster() as cluster:
        for filename in ("my file.txt", "C:\\docs\\my file.txt", "docs/my file.txt"):
            form = body(
                signed("default", {"key": "user/${filename}"}, conditions), filename.encode(), filename=filename
            )
            assert (await post(cluster, form)).status == 204
            assert (await stored(cluster, "user/my file.txt"))[1] == filename.encode()
        refused(
            await post(cluster, body(signed("default", {"key": "${filename}"}, conditions), b"")), 403, "AccessDenied"
        )
        climbing = body(signed("default", {"key": "user/${filename}"}, conditions), b"up", filename="../../other")
        assert (await post(cluster, climbing)).status == 204
        assert (await stored(cluster, "user/other"))[1] == b"up"


async def test_the_filename_replaces_its_variable_in_other_fields() -> None:
    conditions: list[Condition] = [{"bucket": "default"}, NAME, {"x-amz-meta-from": "my file.txt"}]
    async with running_cluster(chunkds=0) as cluster:
        form = body(signed("default", {**NAME, "x-amz-meta-from": "${filename}"}, conditions), b"hi")
        assert (await post(cluster, form)).status == 204
        assert (await stored(cluster, "a"))[0].user_metadata == {"from": "my file.txt"}


async def test_repeated_metadata_is_one_list_also_for_the_policy() -> None:
    fields = signed("default", NAME, [{"bucket": "default"}, NAME, {"x-amz-meta-tag": "Ninja,Stallman"}])
    tags = [part("x-amz-meta-tag", value) for value in (b"Ninja", b"Stallman")]
    async with running_cluster(chunkds=0) as cluster:
        refused(await post(cluster, tags[0] + body(fields, b"hi")), 403, "AccessDenied")
        assert (await post(cluster, tags[0] + tags[1] + body(fields, b"hi"))).status == 204
        assert (await stored(cluster, "a"))[0].user_metadata == {"tag": "Ninja,Stallman"}


async def test_a_form_returns_the_version_id_in_a_versioned_bucket() -> None:
    async with running_cluster() as cluster:
        await cluster.apps.operations.buckets.set_versioning("default", "enabled", call())
        form = body(signed("default", NAME), b"hi")
        first, second = await post(cluster, form), await post(cluster, form)
        assert first.headers["x-amz-version-id"] != second.headers["x-amz-version-id"]


FOREIGN: list[Condition] = [{"bucket": "other"}, NAME]
NO_BUCKET: list[Condition] = [NAME]
NO_KEY: list[Condition] = [{"bucket": "default"}]
MORE: list[Condition] = [{"bucket": "default"}, NAME, {"x-amz-meta-a": "b"}]


MISMATCHES: list[tuple[dict[str, str], str]] = [
    (signed("default", NAME, FOREIGN), "AccessDenied"),
    (signed("default", NAME, NO_BUCKET), "AccessDenied"),
    (signed("default", NAME, NO_KEY), "AccessDenied"),
    (signed("default", NAME, MORE), "AccessDenied"),
    ({**signed("default", NAME), "x-amz-meta-a": "b"}, "AccessDenied"),
    ({**signed("default", NAME), "key": "b"}, "AccessDenied"),
    (signed("default", NAME, minutes=-1), "AccessDenied"),
    (signed("default", NAME, secret_key="wrong"), "SignatureDoesNotMatch"),
    (signed("default", NAME, access_key="NOBODY"), "InvalidAccessKeyId"),
    ({**signed("default", NAME), "policy": signed("default", {"key": "b"})["policy"]}, "SignatureDoesNotMatch"),
    (NAME, "AccessDenied"),
    ({**NAME, "policy": signed("default", NAME)["policy"]}, "AccessDenied"),
    (signed("default", NAME, [["near", "$key", "a"]]), "InvalidPolicyDocument"),
]


async def test_a_form_that_differs_from_its_policy_is_refused() -> None:
    async with running_cluster(chunkds=0) as cluster:
        for fields, code in MISMATCHES:
            answer = await post(cluster, body(fields, b"hi"))
            refused(answer, STATUS[code], code)
            assert await nothing_stored(cluster)


async def test_a_policy_is_valid_only_for_its_bucket() -> None:
    async with running_cluster(chunkds=0) as cluster:
        form = body(signed("default", NAME), b"hi")
        for bucket in ("other", "minio", "missing", "DEFAULT", "default2", "%64efault%32", "default%00"):
            refused(await post(cluster, form, bucket), 403, "AccessDenied")
        for bucket in ("minio", "missing"):
            refused(await post(cluster, body(signed(bucket, NAME), b"hi"), bucket), 404, "NoSuchBucket")
        refused(await post(cluster, body(NAME, b"hi"), "missing"), 404, "NoSuchBucket")  # also without a policy
        assert await nothing_stored(cluster)
        named = body({**signed("default", NAME), "bucket": "other"}, b"hi")
        for bucket in ("default", "default/", "%64efault"):  # a field of that name changes nothing
            assert (await post(cluster, named, bucket)).status == 204


async def test_the_expected_owner_is_checked_for_forms() -> None:
    form = body(signed("default", NAME), b"hi")
    async with running_cluster(chunkds=0) as cluster:
        refused(await post(cluster, form, x_amz_expected_bucket_owner="another"), 403, "AccessDenied")
        assert await nothing_stored(cluster)
        assert (await post(cluster, form, x_amz_expected_bucket_owner=ACCESS)).status == 204


REFUSED_FIELDS: list[tuple[dict[str, str], int, str]] = [
    ({**NAME, "acl": "public-read"}, 400, "AccessControlListNotSupported"),
    ({**NAME, "x-amz-acl": "public-read"}, 400, "AccessControlListNotSupported"),
    ({**NAME, "x-amz-grant-read": "id=a"}, 400, "InvalidArgument"),
    ({**NAME, "x-amz-server-side-encryption": "aws:kms:dsse"}, 501, "NotImplemented"),
    ({**NAME, "x-amz-server-side-encryption-customer-algorithm": "AES256"}, 400, "InvalidArgument"),
    ({**NAME, "x-amz-object-lock-mode": "GOVERNANCE"}, 400, "InvalidArgument"),
    ({**NAME, "x-amz-object-lock-event-hold": "ON"}, 501, "NotImplemented"),
    ({**NAME, "x-amz-storage-class": "GLACIER"}, 400, "InvalidStorageClass"),
    ({**NAME, "x-amz-tagging": "k=v"}, 400, "InvalidArgument"),
    ({**NAME, "tagging": "k=v"}, 400, "MalformedXML"),
    ({**NAME, "tagging": "<Tagging><TagSet><Tag/></TagSet></Tagging>"}, 400, "MalformedXML"),
    ({**NAME, "tagging": TAGS.format("aws:a")}, 400, "InvalidTag"),
    ({**NAME, "x-amz-meta-a": "v" * 2048}, 400, "MetadataTooLarge"),
    ({**NAME, "x-amz-meta-a b": "v"}, 400, "InvalidArgument"),
    ({**NAME, "x-amz-meta-a": "v\r\nset-cookie: a=b"}, 400, "InvalidArgument"),
    ({**NAME, "Content-Type": "text/x\nset-cookie: a=b"}, 400, "InvalidArgument"),
    ({**NAME, "Cache-Control": "\0"}, 400, "InvalidArgument"),
    ({**NAME, "x-amz-website-redirect-location": "javascript:alert(1)"}, 400, "InvalidRedirectLocation"),
    ({**NAME, "Content-MD5": "x"}, 400, "InvalidDigest"),
    ({**NAME, "Content-MD5": base64.b64encode(bytes(16)).decode()}, 400, "BadDigest"),
    ({**NAME, "x-amz-checksum-crc32": "AAAAAA=="}, 400, "BadDigest"),
    ({**NAME, "x-amz-checksum-sha256": "x"}, 400, "InvalidRequest"),
    ({"key": ""}, 400, "InvalidArgument"),
    ({"key": "k" * 1025}, 400, "KeyTooLongError"),
    ({"key": "a\0b"}, 400, "InvalidURI"),
    ({}, 400, "InvalidArgument"),
]


async def test_invalid_and_unsupported_fields_store_nothing() -> None:
    async with running_cluster(chunkds=0) as cluster:
        for fields, status, code in REFUSED_FIELDS:
            refused(await post(cluster, body(signed("default", fields), b"hi")), status, code)
            assert await nothing_stored(cluster)


async def test_a_checksum_in_a_field_is_verified_and_stored() -> None:
    async with running_cluster(chunkds=0) as cluster:
        checksum = base64.b64encode(hashlib.sha256(b"hi").digest()).decode()
        answer = await post(cluster, body(signed("default", {**NAME, "x-amz-checksum-sha256": checksum}), b"hi"))
        assert (answer.status, answer.headers["x-amz-checksum-sha256"]) == (204, checksum)


async def test_fields_after_the_file_are_ignored() -> None:
    form = body({}, b"hi", *(part(name, value.encode()) for name, value in signed("default", NAME).items()))
    async with running_cluster(chunkds=0) as cluster:
        refused(await post(cluster, form), 403, "AccessDenied")  # fields after the file do not sign it
        assert (await post(cluster, body(signed("default", NAME), b"hi", part("key", b"b")))).status == 204
        assert (await stored(cluster, "a"))[1] == b"hi"


INVALID_FORMS: list[tuple[bytes, str]] = [
    (body(signed("default", NAME), None), "IncorrectNumberOfFilesInPostRequest"),
    (body(signed("default", NAME), b"a", part("file", b"b")), "IncorrectNumberOfFilesInPostRequest"),
    (body(signed("default", NAME), b"hi")[:-6], "IncompleteBody"),
    (body(signed("default", NAME), b"hi")[: -len(BOUNDARY) - 8], "IncompleteBody"),
    (body({**signed("default", NAME), "KEY": "a"}, b"hi"), "InvalidArgument"),
    (body({**signed("default", NAME), "pad": "x" * 20_480}, b"hi"), "MaxPostPreDataLengthExceededError"),
    (b"key=a&file=hi", "MalformedPOSTRequest"),
    (b"", "MalformedPOSTRequest"),
]


async def test_invalid_and_incomplete_forms_store_nothing() -> None:
    async with running_cluster(chunkds=0) as cluster:
        for form, code in INVALID_FORMS:
            answer = await post(cluster, form)
            refused(answer, 400, code)
            assert await nothing_stored(cluster)


async def test_the_size_range_of_a_policy_is_enforced() -> None:
    conditions: list[Condition] = [{"bucket": "default"}, NAME, ["content-length-range", 2, 4]]
    async with running_cluster(chunkds=0) as cluster:
        for size in (0, 1, 5, 6000):
            answer = await post(cluster, body(signed("default", NAME, conditions), bytes(size)))
            refused(answer, 400, "EntityTooSmall" if size < 2 else "EntityTooLarge")
            assert await nothing_stored(cluster)
        for size in (2, 4):
            assert (await post(cluster, body(signed("default", NAME, conditions), bytes(size)))).status == 204


class OneKey:
    """A keyring with one key."""

    def __init__(self, principal: Principal) -> None:
        self._current_principal = principal

    async def find(self, access_key: str, *, deadline: float, trace_id: str = "") -> CachedKey | None:
        return CachedKey(self._current_principal, SECRET) if access_key == ACCESS else None

    async def verify_secret(
        self, access_key: str, matches: Callable[[str], bool], *, deadline: float, trace_id: str = "", **_scope: str
    ) -> CachedKey | None:
        known = await self.find(access_key, deadline=deadline, trace_id=trace_id)
        return known if known is not None and matches(known.secret) else None


def posts(cluster: WholeCluster, principal: Principal = ROOT, *, v2: bool = False) -> FormUploadHandler:
    operations = cluster.apps.operations
    access = access_over(cluster.apps.meta, operations.buckets)
    return FormUploadHandler(
        OneKey(principal),
        access.authorizer,
        operations.buckets,
        operations.objects,
        operations.lifecycles,
        NewObjectAuthorizer(AclResolver(access)),
        cluster.config.limits,
        v2=v2,
        domains=("s3.localhost",),
    )


class Pieces:
    """A body that arrives in pieces, each after `wait_s`. `taken` counts them."""

    def __init__(self, pieces: Iterable[bytes], *, wait_s: float = 0) -> None:
        self._pieces = iter(pieces)
        self._wait_s = wait_s
        self.taken = 0

    def __aiter__(self) -> Pieces:
        return self

    async def __anext__(self) -> bytes:
        await trio.sleep(self._wait_s)  # a slow client
        for piece in self._pieces:
            self.taken += 1
            return piece
        raise StopAsyncIteration


def request(pieces: Pieces) -> Request:
    headers = {"content-type": CONTENT_TYPE, "host": "default.s3.localhost:9000"}
    return Request("POST", b"/", b"", headers, pieces, None, "127.0.0.1", TRACE, trio.current_time() + 10, "https")


async def test_a_file_is_refused_as_soon_as_it_exceeds_the_limit() -> None:
    conditions: list[Condition] = [{"bucket": "default"}, NAME, ["content-length-range", 0, 1_000_000]]
    form = body(signed("default", NAME, conditions), b"")
    pieces = Pieces(itertools.chain([form[: form.rindex(b"\r\n--")]], itertools.repeat(bytes(65536))))
    async with running_cluster() as cluster:
        with raises_code(Refused, "EntityTooLarge"):
            await posts(cluster).handle(request(pieces), "default")
        assert pieces.taken == 1 + 16
        assert await nothing_stored(cluster)


async def test_v2_signatures_are_accepted_only_if_enabled() -> None:
    form = body(signed_v2("default", NAME), b"hi")
    async with running_cluster(chunkds=0) as cluster:
        with pytest.raises(Refused, match="Please use AWS4-HMAC-SHA256"):
            await posts(cluster, v2=False).handle(request(Pieces([form])), "default")
        assert await nothing_stored(cluster)
        answer = await posts(cluster, v2=True).handle(request(Pieces([form])), "default")
        assert (answer.status, dict(answer.headers)["location"]) == (204, "https://default.s3.localhost:9000/a")


async def test_the_deadline_excludes_the_time_to_receive_the_fields() -> None:
    form = body(signed("default", NAME), b"hi")
    slow = Pieces([form[:500], form[500:1000], form[1000:]], wait_s=2)
    async with running_cluster(chunkds=0) as cluster:
        skip_idle_time()
        in_time = replace(request(slow), deadline=trio.current_time() + 3)
        assert (await posts(cluster).handle(in_time, "default")).status == 204


async def test_a_form_has_the_permissions_of_its_signer() -> None:
    async with running_cluster(chunkds=0) as cluster:
        for bucket, code in (("default", "AccessDenied"), ("missing", "NoSuchBucket")):
            form = Pieces([body(signed(bucket, NAME), b"hi")])
            with raises_code(Refused, code):
                await posts(cluster, Principal("someone", "user")).handle(request(form), bucket)
        assert await nothing_stored(cluster)


async def test_the_rest_of_a_refused_form_is_not_read() -> None:
    pieces = Pieces([body(signed("default", NAME, secret_key="wrong"), b""), b"more"])
    async with running_cluster(chunkds=0) as cluster:
        with pytest.raises(Refused) as caught:
            await posts(cluster).handle(request(pieces), "default")
        assert (caught.value.code, pieces.taken) == ("SignatureDoesNotMatch", 1)
        unbounded = replace(request(pieces), headers={"content-type": "multipart/form-data"})
        with pytest.raises(Refused) as caught:
            await posts(cluster).handle(unbounded, "default")
        assert (caught.value.code, pieces.taken) == ("MalformedPOSTRequest", 1)


def request_with(headers: dict[str, str]) -> Request:
    return Request("POST", b"/", b"", headers, Pieces([]), 0, "127.0.0.1", TRACE, 0.0)


def test_the_url_of_an_object_has_the_style_of_the_request() -> None:
    domains = ("s3.localhost", "s3.example")
    for host, url in (
        ("127.0.0.1:9000", "http://127.0.0.1:9000/bucket/a%2Fb%20c"),
        ("s3.localhost:9000", "http://s3.localhost:9000/bucket/a%2Fb%20c"),
        ("bucket.s3.localhost:9000", "http://bucket.s3.localhost:9000/a%2Fb%20c"),
        ("bucket.s3.example", "http://bucket.s3.example/a%2Fb%20c"),
    ):
        assert object_url(request_with({"host": host}), domains, "bucket", "a/b c", like_minio=False) == url


@pytest.mark.parametrize(
    ("proto", "scheme"), [("https", "https"), ("HTTPS, http", "https"), ("http", "http"), ("javascript", "http")]
)
def test_the_url_of_an_object_has_the_scheme_of_the_proxy(proto: str, scheme: str) -> None:
    url = object_url(
        request_with({"host": "s3.example", "x-forwarded-proto": proto}), (), "bucket", "k", like_minio=False
    )
    assert url == f"{scheme}://s3.example/bucket/k"
