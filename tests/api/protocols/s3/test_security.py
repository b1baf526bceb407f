"""Access control against vulnerabilities of comparable stores, besides those in `tests.security`.

On a whole cluster, with real signatures: Ann requests what belongs to Bob, or a client without Ann's secret, such as
the holder of a presigned URL, requests more than Ann has signed.
"""

from api.protocols.s3.protocol import xml
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.signed_client import ANN_DATA, Client, TwoUsers, code, two_users
from tests.api.users import ANN_SECRET
from tests.security.anns_bucket import BOB, FORM, allow, anns_form


async def test_an_s3_signature_is_refused_on_native_paths() -> None:
    """The dialect that handles a request also authenticates it."""
    async with two_users() as on:
        for target in (
            "/buckets/anns/objects/k",
            "/%62uckets/anns/objects/k",
            "/buckets/anns",
            "/objects%2Fk",
            "//objects/k",
        ):
            for method in ("PUT", "GET", "DELETE"):
                assert (await on.ann(method, target)).status in (400, 404), target
        assert (await on.anonymous("GET", "/buckets/anns/objects/k")).status == 401
        assert (await on.ann("GET", "/anns/k")).body == ANN_DATA


# ---- other users' objects


async def test_an_upload_is_deleted_with_its_bucket() -> None:
    async with two_users() as on:
        assert (await on.ann("PUT", "/shared")).status == 200
        upload = await on.begin(on.ann, "/shared/u")
        assert (await on.ann("DELETE", "/shared")).status == 204
        assert (await on.bob("PUT", "/shared")).status == 200
        for client, status in ((on.ann, 403), (on.bob, 404)):
            assert (await client("PUT", f"/shared/u?partNumber=1&uploadId={upload}", b"x")).status == status


async def test_an_invocation_id_belongs_to_one_caller() -> None:
    """The stored result for the invocation id of one principal is not returned to another."""
    async with two_users() as on:
        named = {"amz-sdk-invocation-id": "the same"}
        assert (await on.ann("PUT", "/anns/new", b"x", named)).status == 200
        answer = await on.bob("PUT", "/anns/new", b"x", named)
        assert (answer.status, code(answer)) == (403, "AccessDenied")
        ids = {await _begun(on, client, bucket, named) for client, bucket in ((on.ann, "anns"), (on.bob, "bobs"))}
        assert len(ids) == 2
        assert await _begun(on, on.ann, "anns", named) in ids


async def _begun(on: TwoUsers, client: Client, bucket: str, headers: dict[str, str]) -> str:
    answer = await client("POST", f"/{bucket}/u?uploads", b"", headers)
    return xml.parse(answer.body, "InitiateMultipartUploadResult").value("UploadId") or ""


async def test_all_permissions_on_a_bucket_are_none_on_the_cluster() -> None:
    async with two_users() as on:
        await allow(on, BOB, "s3:*", "", "/*")
        assert (await on.bob("GET", "/anns/k")).body == ANN_DATA
        key = {"authorization": f"Bearer BOBKEY:{on.bob.secret}"}
        for method, path in (("GET", "/users"), ("DELETE", "/users/ann"), ("DELETE", "/keys/ANNKEY")):
            assert (await on.cluster.call(method, path, key=key, app=on.cluster.apps.operator)).status == 403
        assert (await on.ann("GET", "/anns/k")).body == ANN_DATA


# ---- responses


async def test_control_characters_cannot_inject_headers() -> None:
    async with two_users() as on:
        for value in ("a\r\nset-cookie: x", "a\nb", "a\rb", "a\x00b", "\x7f"):
            for name in ("response-content-type", "response-content-disposition", "response-expires"):
                answer = await on.anonymous("GET", on.ann.presign("GET", "/anns/k", {name: value}))
                assert (answer.status, code(answer)) == (400, "InvalidArgument"), (name, value)
            presigned = on.ann.presign("PUT", "/anns/new", {"x-amz-meta-a": value})
            assert (await on.anonymous("PUT", presigned, b"x")).status == 400
            fields = {"key": "new", "content-type": value, "success_action_redirect": f"http://a/{value}"}
            signed = anns_form(fields)
            body = browser_forms.body(signed, b"x")
            answer = await on.anonymous("POST", "/anns", body, FORM)
            assert answer.status == 400
        assert (await on.ann("GET", "/anns/new")).status == 404


async def test_input_is_escaped_in_error_documents() -> None:
    async with two_users() as on:
        for target in (
            "/anns/%3Cb%3E%26%22?tagging",
            "/%3Cb%3E%26/k",
            "/anns?list-type=2&prefix=%3Cb%3E%26&max-keys=%3Cb%3E",
        ):
            answer = await on.ann("GET", target)
            assert answer.status in (400, 404)
            assert b"<b>" not in answer.body
            xml.parse(answer.body, "Error")


async def test_errors_never_contain_the_right_signature_or_a_secret() -> None:
    async with two_users() as on:
        forger = Client(on.cluster, "ANNKEY", "not-anns-secret")
        right, wrong = (client.sign("GET", "/anns/k", "0" * 64, {}, "test") for client in (on.ann, forger))
        answer = await on.cluster.call("GET", "/anns/k", None, wrong.headers)
        assert answer.status == 403
        assert right.seed.encode() not in answer.body
        assert ANN_SECRET.encode() not in answer.body
