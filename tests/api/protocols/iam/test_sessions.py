"""Temporary credentials: what they may do, when they end, and that nobody can make or change them."""

import base64
from typing import Any

import pytest

from api.core.access.sessions import Session, open_session, seal_session
from cluster.errors import Refused
from cluster.sealing import Sealer
from tests.api.protocols.iam.sdk import Sdk, document, running_sdk, trust
from tests.api.protocols.s3.browser_forms import CONTENT_TYPE, body

SEALER = Sealer(bytes(32))
SESSION = Session("secret", 100, 200, "ANNKEY", b"mark")


def test_a_token_opens_for_its_access_key_until_it_expires() -> None:
    token = seal_session(SEALER, "ASIAKEY", SESSION)
    assert open_session(SEALER, "ASIAKEY", token, 199.9) == SESSION
    assert "secret" not in repr(SESSION)
    for key, sent, now, code in (
        ("ASIAKEY", token, 200, "ExpiredToken"),
        ("ASIAKE2", token, 150, "InvalidToken"),
        ("ASIAKEY", token[:-4], 150, "InvalidToken"),
        ("ASIAKEY", "é", 150, "InvalidToken"),
        ("ASIAKEY", base64.b64encode(SEALER.seal("[]", "ASIAKEY")).decode(), 150, "InvalidToken"),
    ):
        with pytest.raises(Refused) as caught:
            open_session(SEALER, key, sent, now)
        assert caught.value.code == code


def test_a_token_with_any_changed_byte_is_refused() -> None:
    raw = base64.b64decode(seal_session(SEALER, "ASIAKEY", SESSION))
    for at in range(len(raw)):
        changed = raw[:at] + bytes([raw[at] ^ 1]) + raw[at + 1 :]
        with pytest.raises(Refused):
            open_session(SEALER, "ASIAKEY", base64.b64encode(changed).decode(), 150)


async def photos(sdk: Sdk) -> None:
    """A bucket with an object."""
    await sdk.client("s3").create_bucket(Bucket="photos")
    await sdk.client("s3").put_object(Bucket="photos", Key="a", Body=b"1")


async def test_a_session_of_a_user_has_its_permissions_as_long_as_it_has_them() -> None:
    async with running_sdk() as sdk:
        await photos(sdk)
        iam, key = sdk.client("iam"), await sdk.user("ann", document("s3:GetObject"))
        made = (await sdk.client("sts", key).get_session_token(DurationSeconds=900))["Credentials"]
        ann, sts = sdk.client("s3", made), sdk.client("sts", made)
        assert (await ann.get_object(Bucket="photos", Key="a"))["ContentLength"] == 1
        await ann.refused("AccessDenied", "put_object", Bucket="photos", Key="a", Body=b"2")
        assert (await sts.get_caller_identity())["Arn"].endswith(":user/ann")
        await sts.refused("AccessDenied", "get_session_token", 403)
        await sdk.client("iam", made).refused("InvalidClientTokenId", "list_users", 403)
        other = (await sdk.client("sts", key).get_session_token())["Credentials"]
        for wrong in ({"SessionToken": other["SessionToken"]}, {"SessionToken": "x" + made["SessionToken"][1:]}):
            await sdk.client("s3", {**made, **wrong}).refused(
                "InvalidToken", "get_object", 403, Bucket="photos", Key="a"
            )
            await sdk.client("sts", {**made, **wrong}).refused("InvalidClientTokenId", "get_caller_identity", 403)
        without = {name: made[name] for name in ("AccessKeyId", "SecretAccessKey")}
        await sdk.client("s3", without).refused("InvalidAccessKeyId", "get_object", 403, Bucket="photos", Key="a")
        url = ann.blocking.generate_presigned_url("get_object", {"Bucket": "photos", "Key": "a"})
        assert await fetched(sdk, url) == 200
        assert await fetched(sdk, url.replace("oken=", "oken=x")) == 403
        await iam.delete_user_policy(UserName="ann", PolicyName="own")
        await ann.refused("AccessDenied", "get_object", 403, Bucket="photos", Key="a")
        await iam.put_user_policy(UserName="ann", PolicyName="own", PolicyDocument=document("s3:GetObject"))
        await ann.get_object(Bucket="photos", Key="a")
        await iam.delete_access_key(UserName="ann", AccessKeyId=key["AccessKeyId"])
        await ann.refused("AccessDenied", "get_object", 403, Bucket="photos", Key="a")
        assert await fetched(sdk, url) == 403
        await sts.refused("InvalidClientTokenId", "get_caller_identity", 403)


async def fetched(sdk: Sdk, url: str) -> int:
    """The status of a presigned GET."""
    _, _, target = url.partition("://")[2].partition("/")
    host = url.partition("://")[2].partition("/")[0]
    return (await sdk.cluster.call("GET", f"/{target}", headers={"host": host}, key=None)).status


@pytest.mark.exhaustive
async def test_a_role_is_assumed_by_whom_it_trusts_and_limited_by_the_session() -> None:
    async with running_sdk() as sdk:
        await photos(sdk)
        iam, key = sdk.client("iam"), await sdk.user("ann")
        arn = (await iam.get_user(UserName="ann"))["User"]["Arn"]
        condition = {"StringEquals": {"sts:ExternalId": "42"}}
        role = (await iam.create_role(RoleName="reader", AssumeRolePolicyDocument=trust(arn, Condition=condition)))[
            "Role"
        ]
        await iam.put_role_policy(RoleName="reader", PolicyName="p", PolicyDocument=document("s3:*"))
        sts, wanted = sdk.client("sts", key), {"RoleArn": role["Arn"], "RoleSessionName": "work"}
        await sts.refused("AccessDenied", "assume_role", 403, **wanted)
        await sts.refused(
            "AccessDenied", "assume_role", 403, **{**wanted, "RoleArn": role["Arn"] + "x"}, ExternalId="42"
        )
        bob = sdk.client("sts", await sdk.user("bob", document("sts:AssumeRole")))
        await bob.refused("AccessDenied", "assume_role", 403, **wanted, ExternalId="42")
        await sts.refused("ValidationError", "assume_role", 400, **wanted, ExternalId="42", DurationSeconds=7200)
        made = await sts.assume_role(**wanted, ExternalId="42")
        assert made["AssumedRoleUser"]["Arn"].endswith(":assumed-role/reader/work")
        session = sdk.client("s3", made["Credentials"])
        await session.put_object(Bucket="photos", Key="b", Body=b"2")
        form = session.blocking.generate_presigned_post("photos", "c")
        for changed, status in (("", 204), ("x", 403)):
            fields = {**form["fields"], "x-amz-security-token": made["Credentials"]["SessionToken"] + changed}
            sent = await sdk.cluster.call(
                "POST", "/photos", body(fields, b"3"), {"content-type": CONTENT_TYPE}, key=None
            )
            assert sent.status == status, sent.body
        identity = await sdk.client("sts", made["Credentials"]).get_caller_identity()
        assert identity["Arn"] == made["AssumedRoleUser"]["Arn"]
        assert identity["UserId"] == f"{role['RoleId']}:work"
        policies = {"PolicyArns": [{"arn": "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"}]}
        limited = await sts.assume_role(**wanted, ExternalId="42", Policy=document("s3:DeleteObject"), **policies)
        small = sdk.client("s3", limited["Credentials"])
        await small.get_object(Bucket="photos", Key="a")
        await small.delete_object(Bucket="photos", Key="b")
        await small.refused("AccessDenied", "put_object", Bucket="photos", Key="b", Body=b"2")
        await iam.delete_role_policy(RoleName="reader", PolicyName="p")
        await small.refused("AccessDenied", "get_object", Bucket="photos", Key="a")
        await iam.delete_role(RoleName="reader")
        await iam.create_role(RoleName="reader", AssumeRolePolicyDocument=trust(arn))
        await iam.put_role_policy(RoleName="reader", PolicyName="p", PolicyDocument=document("s3:*"))
        await session.refused("AccessDenied", "get_object", 403, Bucket="photos", Key="a")


async def test_a_federated_user_has_what_the_request_names() -> None:
    async with running_sdk() as sdk:
        await photos(sdk)
        key = await sdk.user("ann", document("s3:GetObject", "sts:GetFederationToken"))
        sts, policy = sdk.client("sts", key), document("s3:GetObject", "s3:PutObject")
        made = await sts.get_federation_token(Name="guest", Policy=policy)
        assert made["FederatedUser"]["Arn"].endswith(":federated-user/guest")
        guest = sdk.client("s3", made["Credentials"])
        await guest.get_object(Bucket="photos", Key="a")
        await guest.refused("AccessDenied", "put_object", Bucket="photos", Key="a", Body=b"2")
        nothing = sdk.client("s3", (await sts.get_federation_token(Name="guest"))["Credentials"])
        await nothing.refused("AccessDenied", "get_object", Bucket="photos", Key="a")
        root: Any = await sdk.client("sts").get_federation_token(Name="guest", Policy=document("s3:PutObject"))
        await sdk.client("s3", root["Credentials"]).put_object(Bucket="photos", Key="a", Body=b"2")
        await sdk.client("s3", root["Credentials"]).refused("AccessDenied", "get_object", Bucket="photos", Key="a")
