"""A condition holds however a request spells or names what it is about, in S3 and in the REST API (S19, S20)."""

import json
import time
from types import SimpleNamespace

import pytest

from api.protocols.s3.permissions.condition_keys import request_condition_keys
from api.runtime.http.messages import Request
from api.runtime.server.port import TimeLimitedRequestBody
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.signed_client import ANN_DATA, Client, TwoUsers, session, two_users
from tests.security.anns_bucket import BOB, ENABLED, FORM, allow, bobs_form, set_policy, statement, use_acls

READER = json.dumps({"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "s3:Get*", "Resource": "*"}})


async def rest(client: Client, method: str, target: str, body: bytes = b"", **headers: str) -> int:
    """The status of a request to the REST API, for a key in Ann's bucket."""
    sent = {name.replace("_", "-"): value for name, value in headers.items()}
    key = {"authorization": f"Bearer {client.access}:{client.secret}"}
    return (await client.cluster.call(method, f"/buckets/anns/objects/{target}", body, sent, key=key)).status


async def deny(on: TwoUsers, condition: dict[str, object], actions: str = "s3:*") -> None:
    """Bob may do everything with Ann's objects, except this."""
    denied = {**statement(BOB, actions, "/*", Condition=condition), "Effect": "Deny"}
    await set_policy(on, statement(BOB, "s3:*", "/*"), denied)


async def test_s20_the_rest_api_decides_by_the_version_that_is_named() -> None:
    async with two_users() as on:
        await use_acls(on)
        assert (await on.ann("PUT", "/anns?versioning", ENABLED)).status == 200
        opened = await on.ann("PUT", "/anns/k", b"for Bob", {"x-amz-grant-read": 'id="bob-id"'})
        assert await rest(on.bob, "GET", f"k?version={opened.headers['x-amz-version-id']}") == 200
        assert await rest(on.bob, "GET", "k?version=null") == 403


async def test_s20_a_condition_on_the_version_holds_wherever_it_is_named() -> None:
    document = b"<Delete><Object><Key>k</Key><VersionId>null</VersionId></Object></Delete>"
    async with two_users() as on:
        await deny(on, {"StringEquals": {"s3:VersionId": "null"}})
        assert (await on.bob("GET", "/anns/k?versionId=null")).status == 403
        assert await rest(on.bob, "DELETE", "k?version=null") == 403
        assert await rest(on.bob, "PUT", "copy", x_copy_source="anns/k", x_copy_source_version="null") == 403
        assert (await on.bob("PUT", "/anns/copy", headers={"x-amz-copy-source": "anns/k?versionId=null"})).status == 403
        deleted = await on.bob("POST", "/anns?delete", document, {"content-md5": md5(document)})
        assert b"<Code>AccessDenied</Code>" in deleted.body
        assert (await on.bob("GET", "/anns/k")).body == ANN_DATA


async def test_s20_a_condition_on_the_source_of_a_copy_holds_for_each_spelling() -> None:
    async with two_users() as on:
        assert (await on.ann("PUT", "/anns/top%20secret%3F/x", b"x")).status == 200
        await deny(on, {"StringEquals": {"s3:x-amz-copy-source": "anns/top secret?/x"}})
        for source in ("anns/top%20secret%3F/x", "/anns/top+secret%3F/x", "%2Fanns%2Ftop%20secret?/x"):
            assert (await on.bob("PUT", "/anns/copy", headers={"x-amz-copy-source": source})).status == 403, source
        assert await rest(on.bob, "PUT", "copy", x_copy_source="/anns/top%20secret%3F/x") == 403
        assert await rest(on.bob, "PUT", "copy", x_copy_source="anns/k") == 201
        await deny(on, {"StringEquals": {"s3:x-amz-metadata-directive": "REPLACE"}})
        assert await rest(on.bob, "PUT", "copy", x_copy_source="anns/k", x_metadata_directive="replace") == 403


@pytest.mark.parametrize("action", ["s3:GetObjectTagging", "s3:PutObjectTagging"])
async def test_s20_tags_are_copied_only_with_the_permissions_on_tags(action: str) -> None:
    async with two_users() as on:
        assert (await on.ann("PUT", "/anns/tagged", b"x", {"x-amz-tagging": "a=b"})).status == 200
        await deny(on, {"Bool": {"aws:SecureTransport": "false"}}, action)
        assert await rest(on.bob, "PUT", "copy", x_copy_source="anns/tagged") == 403
        assert (await on.bob("PUT", "/anns/copy", headers={"x-amz-copy-source": "anns/tagged"})).status == 403
        assert await rest(on.bob, "PUT", "copy", x_copy_source="anns/k") == 201


async def test_s13_a_writer_cannot_test_guesses_of_an_etag() -> None:
    async with two_users() as on:
        await allow(on, BOB, "s3:PutObject", "/*")
        assert await rest(on.bob, "PUT", "k", b"x", if_match='"guess"') == 403


async def test_a_policy_can_require_conditional_writes() -> None:
    async with two_users() as on:
        await deny(on, {"Null": {"s3:if-none-match": "true"}, "Bool": {"s3:ObjectCreationOperation": "true"}})
        assert (await on.bob("PUT", "/anns/k", b"x")).status == 403
        assert await rest(on.bob, "PUT", "k", b"x") == 403
        assert await rest(on.bob, "PUT", "new", b"x", if_none_match="*") == 201
        upload = await on.begin(on.bob, "/anns/k")
        assert (await on.bob("PUT", f"/anns/k?partNumber=1&uploadId={upload}", b"x")).status == 200
        assert (await on.bob("POST", f"/anns/k?uploadId={upload}")).status == 403


@pytest.mark.parametrize(
    ("key", "value", "other"),
    [
        ("aws:PrincipalIsAWSService", "false", "true"),
        ("aws:ViaAWSService", "false", "true"),
        ("aws:RequestedRegion", "us-east-1", "eu-west-1"),
    ],
)
async def test_keys_that_every_request_to_amazon_has_are_present(key: str, value: str, other: str) -> None:
    async with two_users() as on:
        for denied, status in ((value, 403), (other, 200)):
            await deny(on, {"StringEquals": {key: denied}})
            assert (await on.bob("GET", "/anns/k")).status == await rest(on.bob, "GET", "k") == status


async def test_a_tag_in_another_letter_case_does_not_hide_one_from_a_deny() -> None:
    both = {"x-amz-tagging": "Class=secret&class=open"}
    async with two_users() as on:
        assert (await on.ann("PUT", "/anns/k", b"x", both)).status == 200
        await deny(on, {"StringEquals": {"s3:ExistingObjectTag/Class": "secret"}})
        assert (await on.bob("GET", "/anns/k")).status == 403
        await deny(on, {"StringEquals": {"s3:RequestObjectTag/Class": "secret"}})
        assert (await on.bob("PUT", "/anns/new", b"x", both)).status == 403


async def test_a_change_of_the_tags_of_a_bucket_counts_from_the_next_request_on() -> None:
    async with two_users() as on:
        await deny(on, {"StringEquals": {"aws:ResourceTag/state": "closed"}})
        for state, status in (("open", 200), ("closed", 403), ("open", 200)):
            tags = f"<Tagging><TagSet><Tag><Key>state</Key><Value>{state}</Value></Tag></TagSet></Tagging>".encode()
            assert (await on.ann("PUT", "/anns?tagging", tags, {"content-md5": md5(tags)})).status in (200, 204)
            assert (await on.bob("GET", "/anns/k")).status == await rest(on.bob, "GET", "k") == status


@pytest.mark.parametrize("key", ["aws:PrincipalAccount", "aws:userid"])
async def test_a_request_without_credentials_is_from_anonymous_and_a_grant_to_it_is_public(key: str) -> None:
    granted = statement("*", "s3:GetObject", "/*", Condition={"StringEquals": {key: "anonymous"}})
    async with two_users() as on:
        await set_policy(on, granted)
        assert ((await on.anonymous("GET", "/anns/k")).status, (await on.bob("GET", "/anns/k")).status) == (200, 403)
        assert b"<IsPublic>true" in (await on.ann("GET", "/anns?policyStatus")).body


async def test_links_and_forms_have_the_age_of_their_signature() -> None:
    async with two_users() as on:
        for most_ms, statuses in ((-1, (403, 403)), (600_000, (200, 204))):
            await deny(on, {"NumericGreaterThan": {"s3:signatureAge": most_ms}})
            link = await on.anonymous("GET", on.bob.presign("GET", "/anns/k"))
            form = await on.anonymous("POST", "/anns", browser_forms.body(bobs_form(on, {"key": "f"}), b"x"), FORM)
            assert (link.status, form.status) == statuses


def test_a_link_of_version_2_is_older_than_any_limit() -> None:
    signature = SimpleNamespace(kind="REST-QUERY-STRING", version="AWS", signed_at=None)
    request = Request("GET", b"/b/k", b"", {}, None, 0, "10.0.0.1", "id", 0)
    facts = request_condition_keys(request, "GetObject", {}, signature, time.time())
    assert int(facts["s3:signatureage"]) > 50 * 365 * 86_400_000


async def test_the_body_of_a_refused_request_is_not_asked_for(monkeypatch) -> None:
    """The first read of a body sends `100 Continue`."""

    def unread(_):
        pytest.fail("the body was read")

    async with two_users() as on:
        await use_acls(on)
        await allow(on, {"CanonicalUser": "ann-id"}, "s3:*", "/*")
        limited = await session(on.bob, Action="GetFederationToken", Name="reader", Policy=READER)
        monkeypatch.setattr(TimeLimitedRequestBody, "__anext__", unread)
        for client, method, target in (
            (None, "PUT", "/anns/k?tagging"),
            (None, "POST", "/anns?delete"),
            (on.bob, "PUT", "/anns/k"),
            (on.bob, "PUT", "/anns/k?tagging"),
            (on.bob, "POST", "/anns?delete"),
            (on.bob, "PUT", "/anns?policy"),
            (limited, "PUT", "/another"),
        ):
            answer = await (client or on.anonymous)(method, target, b"<Body/>")
            assert answer.status == 403, target
