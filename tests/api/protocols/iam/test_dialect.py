"""Requests of IAM and STS: signatures, parameters, retries, and errors in their XML."""

from copy import replace

import pytest
import trio
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest

from api.protocols.iam.dialect import is_iam_or_sts_request
from api.protocols.iam.entities import access_keys
from api.protocols.s3.auth.signature import parse
from cluster.errors import OutcomeUnknown, Refused, Unavailable
from metaraft.protocol.iam.commands import AddAccessKey, CreateUser, ReportKeyUse
from tests.api.protocols.iam.local_iam import ROOT, LocalIam, Signer, signed
from tests.api.protocols.iam.sdk import document
from tests.api.protocols.s3.messages import message


@pytest.mark.parametrize(
    ("service", "action", "code"),
    [
        ("iam", "ListUsers", ""),
        ("sts", "GetCallerIdentity", ""),
        ("s3", "ListUsers", "IncompleteSignature"),
        ("s3", "GetCallerIdentity", "IncompleteSignature"),
        ("iam", "GetCallerIdentity", "IncompleteSignature"),
    ],
)
async def test_a_signature_is_for_one_service(service: str, action: str, code: str) -> None:
    assert (await LocalIam()(action, service=service)).code == code


@pytest.mark.parametrize("service", ["iam", "sts"])
def test_s3_accepts_no_signature_for_another_service(service: str) -> None:
    request = signed(service, {}, ROOT, {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"})
    with pytest.raises(Refused) as caught:
        parse(request)
    assert caught.value.code == "AuthorizationHeaderMalformed"


async def test_wrong_credentials_are_refused() -> None:
    iam = LocalIam()
    assert (await iam("ListUsers", Signer("ROOTKEY", "wrong"))).code == "SignatureDoesNotMatch"
    unknown = await iam("ListUsers", Signer("NOBODY", "wrong"))
    assert (unknown.status, unknown.code) == (403, "InvalidClientTokenId")
    assert unknown.value("Error", "Code") == "InvalidClientTokenId"
    assert unknown.value("RequestId")
    assert (await iam("ListUsers", None)).code == "MissingAuthenticationToken"
    iam.skipped_s = 1000
    assert (await iam("ListUsers")).code == "RequestExpired"


async def test_what_is_not_supported_is_refused_and_never_ignored() -> None:
    iam = LocalIam()
    assert (await iam("CreateVirtualMFADevice")).code == "InvalidAction"
    assert (await iam("GetSessionToken", TokenCode="123456")).code == "ValidationError"
    assert (await iam("ListUsers", Marker="a" * 300_000)).code == "RequestEntityTooLarge"
    assert iam.meta.commits == []


@pytest.mark.parametrize("region", ["us-east-1", ""])
@pytest.mark.parametrize(
    ("service", "query", "body", "code"),
    [
        ("sts", "Action=GetCallerIdentity&Version=2011-06-15", "", ""),
        ("iam", "Action=ListUsers&Version=2010-05-08", "", ""),
        ("iam", "Action=ListUsers&Version=2010-05-08", "Action=ListUsers&MaxItems=1", ""),
        ("iam", "Action=ListUsers&Version=2010-05-08", "Action=ListRoles", "ValidationError"),
        ("sts", "Action=GetSessionToken&Version=2011-06-15&Tags=&ProvidedContexts=", "", ""),
        ("iam", "Action=CreateUser&Version=2010-05-08&UserName=ann&Tags=", "", ""),
    ],
)
async def test_a_post_may_have_a_query_with_empty_lists_and_no_region(service, query, body, code, region):
    made = AWSRequest("POST", f"http://test/?{query}", data=body)
    SigV4Auth(ROOT, service, region).add_auth(made)
    request = message("POST", f"/?{query}", {"host": "test", **dict(made.headers.items())}, [body.encode()], len(body))
    assert is_iam_or_sts_request(request.method, request.path, request.query, request.headers)
    response = await LocalIam().dialect.handle(replace(request, deadline=trio.current_time() + 5))
    assert response.error_code == code


async def test_a_retry_gets_the_result_of_the_first_attempt() -> None:
    iam = LocalIam()
    lost = True

    async def lose(call: object) -> None:
        nonlocal lost
        if isinstance(call, CreateUser | AddAccessKey) and lost:
            lost = False
            raise OutcomeUnknown("OutcomeUnknown", "the connection broke")

    iam.meta.after = lose
    for action in ("CreateUser", "CreateAccessKey"):
        lost, headers = True, {"amz-sdk-invocation-id": f"id of {action}"}
        first = await iam(action, headers=headers, UserName="ann")
        assert (first.status, first.code) == (503, "OutcomeUnknown")
        again = await iam(action, headers=headers, UserName="ann")
        assert again.status == 200
    keys = [call.key for call in iam.meta.commits if isinstance(call, AddAccessKey)]
    assert len({key.access_key for key in keys}) == 1
    assert (await iam("GetCallerIdentity", again.signer)).status == 200
    assert (await iam("CreateUser", headers={"amz-sdk-invocation-id": "other"}, UserName="ann")).status == 409


async def test_no_secret_looks_like_an_option(monkeypatch) -> None:
    iam = LocalIam()
    await iam.done("CreateUser", UserName="ann")
    monkeypatch.setattr(access_keys.base64, "urlsafe_b64encode", lambda _: b"-" * 40)
    made = await iam("CreateAccessKey", headers={"amz-sdk-invocation-id": "1"}, UserName="ann")
    assert made.signer.secret_key == "_" + "-" * 39
    assert (await iam("GetCallerIdentity", made.signer)).status == 200


async def test_a_right_that_is_taken_away_while_a_request_is_decided_does_not_count() -> None:
    iam = LocalIam()
    ann = await iam.user("ann", document("iam:CreateUser"))
    taken = False

    async def take(call: object) -> None:
        nonlocal taken
        if isinstance(call, CreateUser) and not taken:
            taken = True
            await iam.done("DeleteUserPolicy", UserName="ann", PolicyName="p0")

    iam.meta.before = take
    assert (await iam("CreateUser", ann, UserName="bob")).code == "AccessDenied"
    iam.meta.before = None
    assert (await iam("GetUser", UserName="bob")).code == "NoSuchEntity"


async def test_accounts_are_separate() -> None:
    iam = LocalIam()
    ann = await iam.user("ann", document("*"))
    assert (await iam("GetUser", ann, UserName="ann")).status == 200
    number = (await iam("GetCallerIdentity")).value("GetCallerIdentityResult", "Account")
    other = f"{(int(number) + 1) % 10**12:012}"
    arn = f"arn:aws:iam::{other}:policy/p"
    assert (await iam("GetPolicy", ann, PolicyArn=arn)).code == "NoSuchEntity"
    role = {"RoleArn": f"arn:aws:iam::{other}:role/r", "RoleSessionName": "work"}
    assert (await iam("AssumeRole", ann, **role)).code == "AccessDenied"


async def test_the_last_use_of_a_key_is_reported_in_batches() -> None:
    iam = LocalIam()
    ann = await iam.user("ann", document("iam:*"))
    shown = "GetAccessKeyLastUsedResult", "AccessKeyLastUsed"
    never = await iam.done("GetAccessKeyLastUsed", AccessKeyId=ann.access_key)
    assert never.value(*shown, "ServiceName") == "N/A"
    for _ in range(3):
        await iam.done("ListUsers", ann)
    revision = iam.meta.access_revision
    await iam.uses.report()
    await iam.uses.report()
    assert [call for call in iam.meta.commits if isinstance(call, ReportKeyUse)] == iam.meta.commits[-1:]
    assert iam.meta.access_revision == revision
    used = await iam.done("GetAccessKeyLastUsed", ann, AccessKeyId=ann.access_key)
    assert (used.value(*shown, "ServiceName"), used.value(*shown, "Region")) == ("iam", "eu-west-1")
    assert (await iam("GetAccessKeyLastUsed", ann, AccessKeyId="UNKNOWN")).code == "AccessDenied"
    iam.meta.gone = True
    with pytest.raises(Unavailable):
        await iam.uses.report()
    iam.meta.gone = False
    await iam.uses.report()
    assert len([call for call in iam.meta.commits if isinstance(call, ReportKeyUse)]) == 2


async def test_a_replaced_site_drops_the_uses_of_keys() -> None:
    async def refuse(_call):
        raise Unavailable("NotPrimary", "a standby has replaced this site")

    iam = LocalIam()
    await iam.done("ListUsers", await iam.user("ann", document("iam:*")))
    iam.meta.before = refuse
    await iam.uses.report()
    iam.meta.before = None
    await iam.uses.report()
    assert not any(isinstance(call, ReportKeyUse) for call in iam.meta.commits)
