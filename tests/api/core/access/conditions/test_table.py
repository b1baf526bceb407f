"""Each condition key, with each action to which AWS gives it: a Deny that rests on it denies a real request.

To add a key, enter it in `SUPPLIED_KEYS` and in a row of `TABLE`. A new operation gets its request by itself
(`requests`). The conditions of a row are in one Deny, which applies only if each of them holds. Source of the actions:
Service Authorization Reference, for S3, IAM and STS.
"""

from dataclasses import dataclass, field, replace

import pytest

from api.core.access.policies.actions import ACTIONS, expand_action_pattern
from api.core.access.policies.condition_keys import MINIO_ACTION_KEY, SESSION_CLAIMS, SUPPLIED_KEYS
from api.core.access.policies.document import Policy
from api.core.access.principal import account_id
from tests.api.core.access.conditions.requests import BOUNDARY_ARN, POLICY_ARN, REQUESTS, Ask
from tests.api.core.access.conditions.scene import Scene, running_scene
from tests.api.whole_cluster import ACCESS

type Keys = dict[str, str | tuple[str, str]]
"""The value that each key must equal, or an operator and a value."""


@dataclass(frozen=True)
class Row:
    """Keys that the requests for some actions have, when `caller` sends them with these additions. `without` names
    operations that cannot have them."""

    keys: Keys
    actions: set[str]
    caller: str = "user"
    headers: dict[str, str] = field(default_factory=dict)
    query: str = ""
    presigned: bool = False
    without: str = ""

    def asks(self) -> list[tuple[str, Ask]]:
        return [
            (action, replace(ask, headers=ask.headers | self.headers).with_query(self.query))
            for action in sorted(self.actions)
            for ask in REQUESTS[action]
            if ask.name not in self.without.split()
        ]


def named(*patterns: str) -> set[str]:
    """The served actions that match. Each pattern must have one."""
    found = [expand_action_pattern(pattern) & REQUESTS.keys() for line in patterns for pattern in line.split()]
    assert all(found), patterns
    return set().union(*found)


def on(*types: str) -> set[str]:
    """The served actions on resources of these types."""
    return {action for action in REQUESTS if ACTIONS[action] in types}


OF_REQUESTS = {key for key in SUPPLIED_KEYS if not key.startswith("kms:")}
"""No request has an action of KMS as its own. `tests/api/core/kms/test_permissions.py` has those keys."""

ALL, S3 = named("*"), named("s3:*")
WEB = "AssumeRoleWithWebIdentity"
ASSUMING = named("sts:AssumeRole* sts:TagSession sts:SetSourceIdentity")
CREATING = named("iam:CreateUser iam:CreateRole iam:CreatePolicy iam:CreateInstanceProfile")
CREATE = " ".join(action.removeprefix("iam:") for action in CREATING)
PROFILES = named("iam:*InstanceProfile iam:ListInstanceProfileTags")
TAGGING = CREATING | named("iam:Tag*User iam:TagRole iam:TagPolicy iam:TagInstanceProfile")
TAGGING |= named("iam:CreateOpenID* iam:TagOpenID* s3:CreateBucket s3:TagResource sts:GetFederationToken") | ASSUMING
UNTAGGING = named("iam:UntagUser iam:UntagRole iam:UntagPolicy iam:UntagInstanceProfile iam:UntagOpenID* s3:Untag*")
WITH_ACL = named("s3:CreateBucket s3:PutBucketAcl s3:PutObject s3:PutObjectAcl s3:PutObjectVersionAcl")
PARTS = "UploadPart UploadPartCopy CompleteMultipartUpload"
RENAME = "RenameObject"
"""It has no headers that describe the object: its condition keys come from the source."""
NOT_COPIES = f"PutObject PostObject CreateMultipartUpload {PARTS} {RENAME}"

GRANTS = {
    f"x-amz-grant-{each}": 'id="TESTACCESS"' for each in ("full-control", "read", "read-acp", "write", "write-acp")
}
ENCRYPTION = {
    "x-amz-server-side-encryption": "aws:kms",
    "x-amz-server-side-encryption-aws-kms-key-id": f"arn:aws:kms:us-east-1:{account_id(ACCESS)}:key/one",
    "x-amz-server-side-encryption-customer-algorithm": "AES256",
}
OF_BUCKET = {"x-amz-object-ownership": "ObjectWriter", "x-amz-bucket-namespace": "global"}
RETENTION: Keys = {
    "s3:object-lock-mode": "GOVERNANCE",
    "s3:object-lock-remaining-retention-days": ("NumericGreaterThan", "10000"),
    "s3:object-lock-retain-until-date": ("DateEquals", "2100-01-01T00:00:00Z"),
}
CLAIMS: Keys = {
    "{provider}:sub": "ann",
    "{provider}:aud": "files",
    "{provider}:oaud": "gateway",
    "{provider}:email": "ann@example.com",
    "{provider}:amr": ("ForAnyValue:StringEquals", "otp"),
}


def of_headers(headers: dict[str, str], actions: set[str], without: str = "") -> Row:
    return Row({f"s3:{name}": value for name, value in headers.items()}, actions, headers=headers, without=without)


TABLE: dict[str, Row] = {
    "request": Row(
        {
            "aws:CurrentTime": ("DateGreaterThan", "2025-01-01T00:00:00Z"),
            "aws:EpochTime": ("NumericGreaterThan", "1700000000"),
            "aws:Referer": "https://example.com/",
            "aws:RequestedRegion": "us-east-1",
            "aws:ResourceAccount": "{account}",
            "aws:SecureTransport": ("Bool", "true"),
            "aws:SourceIp": ("IpAddress", "127.0.0.0/8"),
            "aws:UserAgent": "table",
            "aws:ViaAWSService": ("Bool", "false"),
        },
        ALL,
        headers={"referer": "https://example.com/", "user-agent": "table"},
    ),
    "user": Row(
        {
            "aws:PrincipalAccount": "{account}",
            "aws:PrincipalArn": ("ArnEquals", "arn:aws:iam::{account}:user/ann"),
            "aws:PrincipalIsAWSService": ("Bool", "false"),
            "aws:PrincipalTag/Team": "blue",
            "aws:PrincipalType": "User",
            "aws:userid": "{user_id}",
            "aws:username": "ann",
        },
        ALL,
        without=WEB,
    ),
    "session": Row(
        {
            **CLAIMS,
            "aws:FederatedProvider": "arn:aws:iam::{account}:oidc-provider/{provider}",
            "aws:MultiFactorAuthPresent": ("Bool", "false"),
            "aws:PrincipalArn": ("ArnEquals", "arn:aws:iam::{account}:role/web"),
            "aws:PrincipalTag/Project": "moon",
            "aws:PrincipalTag/Team": "blue",
            "aws:PrincipalType": "AssumedRole",
            "aws:SourceIdentity": "ann@example.com",
            "aws:TokenIssueTime": ("DateGreaterThan", "2025-01-01T00:00:00Z"),
            "aws:userid": "{role_id}:work",
        },
        ALL,
        "session",
        without=f"{WEB} GetSessionToken GetFederationToken",
    ),
    "federated user": Row(
        {"aws:PrincipalTag/Team": "blue", "aws:PrincipalType": "FederatedUser", "aws:userid": "{account}:guest"},
        S3,
        "federated",
    ),
    "token": Row(
        {**CLAIMS, "{provider}:groups": ("ForAnyValue:StringEquals", "staff")}, ASSUMING, without="AssumeRole"
    ),
    "s3": Row(
        {"s3:ResourceAccount": "{account}", "s3:TlsVersion": ("NumericEquals", "1.3")}
        | {"s3:signatureversion": "AWS4-HMAC-SHA256"},
        S3,
    ),
    "signed header": Row(
        {"s3:authType": "REST-HEADER", "s3:x-amz-content-sha256": ("StringLike", "?" * 64)}, S3, without="PostObject"
    ),
    "link": Row(
        {"s3:authType": ("StringNotEquals", "REST-HEADER"), "s3:signatureAge": ("NumericGreaterThanEquals", "0")},
        S3,
        presigned=True,
        without="ListTagsForResource TagResource UntagResource",  # S3 Control needs a signed header
    ),
    "bucket tags": Row(
        {"aws:ResourceTag/Team": "blue", "s3:BucketTag/Team": "blue"}, on("bucket", "object"), without="CreateBucket"
    ),
    "listing": Row(
        {"s3:prefix": "a/", "s3:delimiter": "/", "s3:max-keys": ("NumericEquals", "7")},
        named("s3:ListBucket s3:ListBucketVersions"),
        query="prefix=a%2F&delimiter=%2F&max-keys=7",
        without="HeadBucket",
    ),
    "inventory": Row(
        {"s3:InventoryAccessibleOptionalFields": ("ForAnyValue:StringEquals", "Size")},
        named("s3:PutInventoryConfiguration"),
        without="DeleteBucketInventoryConfiguration",
    ),
    "object tags": Row(
        {"s3:ExistingObjectTag/Team": "blue"}, named("s3:GetObject* s3:PutObject?* s3:DeleteObject*Tagging")
    ),
    "new tags": Row(
        {"s3:RequestObjectTag/a": "1", "s3:RequestObjectTagKeys": ("ForAnyValue:StringEquals", "a")},
        named("s3:PutObject s3:PutObject*Tagging"),
        headers={"x-amz-tagging": "a=1"},
        without=f"{PARTS} {RENAME}",
    ),
    "version": Row({"s3:versionid": "null"}, named("s3:*ObjectVersion*")),
    "if-match": of_headers(
        {"if-match": '"etag"'}, named("s3:PutObject s3:DeleteObject"), "PostObject CreateMultipartUpload"
    ),
    "if-none-match": of_headers({"if-none-match": "*"}, named("s3:PutObject"), "PostObject"),
    "creation": Row(
        {"s3:ObjectCreationOperation": ("Bool", "true")},
        named("s3:PutObject"),
        without="CreateMultipartUpload UploadPart UploadPartCopy",
    ),
    "part": Row(
        {"s3:ObjectCreationOperation": ("Bool", "false")},
        named("s3:PutObject"),
        without=f"PutObject PostObject CopyObject CompleteMultipartUpload {RENAME}",
    ),
    "copy": Row(
        {"s3:x-amz-copy-source": "bucket/key", "s3:x-amz-metadata-directive": "REPLACE"},
        named("s3:PutObject"),
        without=NOT_COPIES,
    ),
    "canned acl": of_headers({"x-amz-acl": "private"}, WITH_ACL, RENAME),
    "grants": of_headers(GRANTS, WITH_ACL, RENAME),
    "storage class": of_headers({"x-amz-storage-class": "STANDARD"}, named("s3:PutObject s3:PutObject*Acl"), RENAME),
    "redirect": of_headers({"x-amz-website-redirect-location": "/elsewhere"}, named("s3:PutObject"), RENAME),
    # a form with these fields is refused
    "encryption": of_headers(ENCRYPTION, named("s3:PutObject"), f"PostObject {RENAME}"),
    "retention": Row(
        RETENTION,
        named("s3:PutObject"),
        headers={"x-amz-object-lock-mode": "GOVERNANCE", "x-amz-object-lock-retain-until-date": "2100-01-01T00:00:00Z"},
        without=f"{PARTS} {RENAME}",
    ),
    "new retention": Row(
        RETENTION,
        named("s3:PutObjectRetention"),
    ),
    "legal hold": Row(
        {"s3:object-lock-legal-hold": "OFF"},
        named("s3:PutObject s3:PutObjectLegalHold"),
        headers={"x-amz-object-lock-legal-hold": "OFF"},
        without=f"{PARTS} {RENAME}",
    ),
    "new bucket": of_headers(OF_BUCKET, named("s3:CreateBucket")),
    "region": Row({"s3:LocationConstraint": "eu-west-1"}, named("s3:CreateBucket")),
    "added tags": Row({"aws:RequestTag/Project": "moon"}, TAGGING),
    "tag keys": Row({"aws:TagKeys": ("ForAnyValue:StringEquals", "Project")}, TAGGING | UNTAGGING),
    "entity tags": Row(
        {"aws:ResourceTag/Team": "blue", "iam:ResourceTag/Team": "blue"},
        on("user", "role", "policy") | PROFILES,
        without=CREATE,
    ),
    "new entity": Row({"aws:ResourceTag/Project": "moon", "iam:ResourceTag/Project": "moon"}, CREATING),
    "boundary": Row(
        {"iam:PermissionsBoundary": BOUNDARY_ARN},
        named(
            "iam:CreateUser iam:*UserPolicy iam:*PermissionsBoundary iam:CreateRole iam:DeleteRole iam:GetRole",
            "iam:*RolePolicy iam:UpdateRole*",
        ),
    ),
    "policy": Row({"iam:PolicyARN": ("ArnEquals", POLICY_ARN)}, named("iam:Attach* iam:Detach*")),
    "passed role": Row({"iam:PassedToService": "ec2.amazonaws.com"}, named("iam:PassRole")),
    "new session": Row(
        {
            "sts:RoleSessionName": "work",
            "sts:SourceIdentity": "ann@example.com",
            "sts:TransitiveTagKeys": ("ForAnyValue:StringEquals", "Project"),
        },
        ASSUMING,
    ),
    "external id": Row({"sts:ExternalId": "outside"}, named("sts:AssumeRole")),
}


def family(key: str) -> str:
    """A key as `SUPPLIED_KEYS` has it."""
    name, slash, _ = key.lower().partition("/")
    return name + slash


async def is_denied(scene: Scene, row: Row, ask: Ask) -> bool:
    answer = await scene.send(ask, row.caller, presigned=row.presigned)
    assert answer.status != 500, answer.body
    if ask.service == "s3":
        return answer.status == 403 or b"<Code>AccessDenied</Code>" in answer.body
    return answer.status == 403 and b"permissions that the caller does not have" not in answer.body


async def denies(scene: Scene, row: Row, action: str, ask: Ask, keys: Keys) -> bool:
    """Whether a Deny of the action with conditions on these keys refuses the request."""
    conditions: dict[str, dict[str, str]] = {}
    for key, given in keys.items():
        operator, value = given if isinstance(given, tuple) else ("StringEquals", given)
        conditions.setdefault(operator, {})[key] = value
    await scene.deny(row.caller, ask, {"Action": action, "Condition": conditions})
    return await is_denied(scene, row, ask)


@pytest.mark.sample("some")
@pytest.mark.parametrize("step", [16, 1], ids=["some", "all"])
@pytest.mark.slow
async def test_a_deny_on_each_key_denies_each_action_that_has_it(monkeypatch: pytest.MonkeyPatch, step: int) -> None:
    seen, deny = set(), Policy.find_deny_statement

    def noting(policy, action, arn, context, names=None):
        seen.update({*context} - {MINIO_ACTION_KEY})  # only translated policies of MinIO name it
        return deny(policy, action, arn, context, names)

    monkeypatch.setattr(Policy, "find_deny_statement", noting)
    cells = [(name, row, action, ask) for name, row in TABLE.items() for action, ask in row.asks()[::step]]
    async with running_scene() as scene:
        for name, row, action, ask in cells:
            if not await denies(scene, row, action, ask, row.keys):  # the request took effect, so the test ends
                lacking = [key for key in row.keys if not await denies(scene, row, action, ask, {key: row.keys[key]})]
                pytest.fail(f"row {name!r}: {ask.name} passes a Deny of {action} on {lacking}")
        assert {family(key) for key in seen if not key.startswith(scene.words["provider"])} == OF_REQUESTS

        # Without the Deny, nothing refuses these requests. They take effect, so STS is first and deletions last.
        for caller in ("user", "session"):
            await scene.deny(caller, Ask(""), None)
        await scene.deny("user", Ask(WEB), None)
        different = {repr((row.caller, row.presigned, ask)): (name, row, ask) for name, row, _, ask in cells}
        for name, row, ask in sorted(different.values(), key=lambda cell: _turn(cell[2])):
            assert not await is_denied(scene, row, ask), f"row {name!r}: {ask.name} is refused without a Deny"


def _turn(ask: Ask) -> tuple[bool, bool]:
    return ask.service != "sts", ask.name.startswith("Delete")


def test_each_supplied_key_has_a_row_and_no_warning_for_its_actions() -> None:
    keys = {key for row in TABLE.values() for key in row.keys}
    assert {family(key) for key in keys if not key.startswith("{")} == OF_REQUESTS
    assert {f"{{provider}}:{claim}" for claim in SESSION_CLAIMS} <= TABLE["session"].keys.keys()
    for name, row in TABLE.items():
        assert row.asks(), name
        for key in filter(SUPPLIED_KEYS.__contains__, map(family, row.keys)):
            assert row.actions <= frozenset().union(*map(expand_action_pattern, SUPPLIED_KEYS[key])), (name, key)
