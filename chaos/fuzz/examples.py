"""Generates valid requests for all operations in the product's operation tables, with random parameters and headers.

BUCKET, KEY, UPLOAD, ETAG and OWNER are placeholders for resources that exist on the server.
"""

import base64
import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from random import Random
from typing import Literal
from urllib.parse import quote

from api.protocols.iam.entities import access_keys, account, identity_policies, policies, roles, users
from api.protocols.iam.protocol.responses import VERSIONS
from api.protocols.iam.sts import credentials
from api.protocols.s3.protocol.operations import BY_NAME, OPERATIONS, Operation

type AuthMethod = Literal["s3", "iam", "sts", "bearer", "none"]

POLICY = json.dumps(
    {
        "Version": "2012-10-17",
        "Statement": [
            {
                "Effect": "Allow",
                "Principal": {"AWS": "*"},
                "Action": ["s3:GetObject", "s3:Put*"],
                "Resource": "arn:aws:s3:::BUCKET/*",
                "Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}},
            }
        ],
    }
)
IDENTITY_POLICY = '{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}'
TRUST_POLICY = (
    '{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"}}'
)
_TAGS = "<Tagging><TagSet><Tag><Key>a</Key><Value>1</Value></Tag></TagSet></Tagging>"
_GRANTS = (
    "<AccessControlPolicy><Owner><ID>OWNER</ID></Owner><AccessControlList><Grant>"
    '<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" '
    'xsi:type="Group"><URI>http://acs.amazonaws.com/groups/global/AllUsers</URI></Grantee>'
    "<Permission>READ</Permission></Grant></AccessControlList></AccessControlPolicy>"
)

DOCUMENTS: Mapping[str, str] = {
    "CreateBucket": "<CreateBucketConfiguration><LocationConstraint>eu-west-1</LocationConstraint>"
    "</CreateBucketConfiguration>",
    "PutBucketVersioning": "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
    "PutBucketTagging": _TAGS,
    "PutBucketCors": "<CORSConfiguration><CORSRule><ID>a</ID><AllowedOrigin>http://*.test</AllowedOrigin><AllowedMethod>"
    "GET</AllowedMethod><AllowedHeader>*</AllowedHeader><MaxAgeSeconds>9</MaxAgeSeconds></CORSRule></CORSConfiguration>",
    "PutBucketRequestPayment": "<RequestPaymentConfiguration><Payer>BucketOwner</Payer></RequestPaymentConfiguration>",
    "PutBucketAcl": _GRANTS,
    "PutBucketOwnershipControls": "<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule>"
    "</OwnershipControls>",
    "PutPublicAccessBlock": "<PublicAccessBlockConfiguration><BlockPublicAcls>false</BlockPublicAcls>"
    "<IgnorePublicAcls>true</IgnorePublicAcls></PublicAccessBlockConfiguration>",
    "DeleteObjects": "<Delete><Quiet>true</Quiet><Object><Key>gone</Key><VersionId>null</VersionId></Object>"
    "<Object><Key>a&amp;b</Key></Object></Delete>",
    "PutObjectTagging": _TAGS,
    "PutObjectAcl": _GRANTS,
    "CompleteMultipartUpload": "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETAG>ETAG</ETAG></Part>"
    "</CompleteMultipartUpload>".replace("ETAG>", "ETag>"),
}
"""A valid XML body for each S3 operation that has a body."""

_UNUSUAL_VALUES = (
    "",
    "1",
    "-1",
    "key",
    "a/b",
    "0" * 30,
    "x" * 1100,
    "é\u202e",
    "\0",
    "%",
    "&<>\"'",
    "true",
    "null",
    "url",
    "*",
)
"""Unusual values that are tried for any parameter or header."""

_VALID_VALUES = {
    "content-encoding": "gzip",
    "content-md5": "1B2M2Y8AsgTpgAmY7PhCfg==",
    "content-type": "text/plain; charset=utf-8",
    "delimiter": "/",
    "encoding-type": "url",
    "expires": "Thu, 01 Jan 2099 00:00:00 GMT",
    "if-match": "ETAG",
    "if-modified-since": "Thu, 01 Jan 2015 00:00:00 GMT",
    "if-none-match": "*",
    "if-range": "ETAG",
    "if-unmodified-since": "Thu, 01 Jan 2099 00:00:00 GMT",
    "key-marker": "a",
    "max-keys": "2",
    "partNumber": "1",
    "prefix": "k",
    "range": "bytes=1-3",
    "uploadId": "UPLOAD",
    "x-amz-acl": "public-read",
    "x-amz-checksum-algorithm": "CRC32",
    "x-amz-checksum-crc32": "AAAAAA==",
    "x-amz-checksum-mode": "ENABLED",
    "x-amz-checksum-type": "FULL_OBJECT",
    "x-amz-copy-source": "/BUCKET/KEY",
    "x-amz-copy-source-range": "bytes=0-3",
    "x-amz-grant-read": 'uri="http://acs.amazonaws.com/groups/global/AllUsers"',
    "x-amz-metadata-directive": "REPLACE",
    "x-amz-object-attributes": "ETag,Checksum,ObjectParts,ObjectSize",
    "x-amz-object-ownership": "ObjectWriter",
    "x-amz-rename-source": "/BUCKET/KEY",
    "x-amz-tagging": "a=1&b=2",
    "x-amz-tagging-directive": "REPLACE",
}
"""A valid value for each known parameter and header."""

_IAM_VALUES = {
    "AccessKeyId": "AKIAIOSFODNN7EXAMPLE",
    "DurationSeconds": "900",
    "GroupName": "staff",
    "MaxItems": "2",
    "PermissionsBoundary": "arn:aws:iam::aws:policy/ReadOnlyAccess",
    "Policy": IDENTITY_POLICY,
    "PolicyArn": "arn:aws:iam::aws:policy/ReadOnlyAccess",
    "PolicyDocument": IDENTITY_POLICY,
    "AssumeRolePolicyDocument": TRUST_POLICY,
    "Path": "/a/",
    "RoleArn": "arn:aws:iam::000000000000:role/reader",
    "RoleName": "reader",
    "RoleSessionName": "session",
    "SetAsDefault": "true",
    "Status": "Inactive",
    "UserName": "amy",
    "VersionId": "v1",
    "WebIdentityToken": "e30.e30.AAAA",
}
_IAM_TABLES = (users, access_keys, roles, identity_policies, policies, account, credentials)
_ACTIONS: dict[str, tuple[Literal["iam", "sts"], tuple[str, ...]]] = {
    **{
        name: (each.service, tuple(sorted(each.parameters)))
        for table in _IAM_TABLES
        for name, each in table.OPERATIONS.items()
    },
    "AssumeRole": ("sts", ("RoleArn", "RoleSessionName", "DurationSeconds", "Policy", "ExternalId")),
    "AssumeRoleWithWebIdentity": ("sts", ("RoleArn", "RoleSessionName", "WebIdentityToken")),
}
_LISTS = {"Tags": ("Tags.member.1.Key", "Tags.member.1.Value"), "TagKeys": ("TagKeys.member.1",)}

_USER = '{"name": "amy", "display_name": "Amy", "email": "amy@example.org", "rights": []}'
_REST_REQUESTS = (
    *(("PUT", "/objects/KEY", "content"), ("GET", "/objects/KEY", ""), ("HEAD", "/objects/KEY", "")),
    *(("DELETE", "/objects/gone", ""), ("GET", "/objects?prefix=k&limit=2", ""), ("GET", "/buckets", "")),
    *(("PUT", "/buckets/BUCKET", '{"copies": 1}'), ("GET", "/buckets/BUCKET", ""), ("DELETE", "/buckets/spare", "")),
    *(("GET", "/buckets/BUCKET/objects?delimiter=/", ""), ("GET", "/buckets/BUCKET/objects/KEY?metadata", "")),
    *(("PUT", "/buckets/BUCKET/objects/KEY", "content"), ("GET", "/buckets/BUCKET/versions?limit=1", "")),
    *(("PUT", "/buckets/BUCKET/versioning", '{"versioning": "enabled"}'), ("GET", "/buckets/BUCKET/versioning", "")),
    *(("PUT", "/buckets/BUCKET/policy", POLICY), ("GET", "/buckets/BUCKET/policy", "")),
    *(("PUT", "/buckets/BUCKET/access", '{"access": "private"}'), ("GET", "/buckets/BUCKET/access", "")),
    ("POST", "/buckets/BUCKET/removals/plan", '{"keys": ["KEY"], "prefixes": ["a/"], "to_prefix": "b/"}'),
    *(("PUT", "/buckets/BUCKET/copies", '{"copies": 1}'), ("GET", "/buckets/BUCKET/copies", "")),
    *(("POST", "/buckets/BUCKET/uploads?key=a", ""), ("GET", "/buckets/BUCKET/uploads?limit=1", "")),
    ("PUT", "/buckets/BUCKET/uploads/UPLOAD/parts/1?key=KEY", "x"),
    ("GET", "/buckets/BUCKET/uploads/UPLOAD?key=KEY", ""),
    ("POST", "/buckets/BUCKET/uploads/UPLOAD?key=KEY", '{"parts": [{"number": 1, "etag": "ETAG"}]}'),
    ("DELETE", "/buckets/BUCKET/uploads/UPLOAD?key=gone", ""),
)
_OPERATOR_REQUESTS = (
    *(("GET", "/status", ""), ("GET", "/minio/health/live", ""), ("GET", "/none", "")),
    *(("GET", "/users?details=true&limit=2", ""), ("POST", "/users", _USER), ("DELETE", "/users/amy", "")),
    *(("PUT", "/users/amy", '{"rights": []}'), ("POST", "/users/amy/keys", '{"buckets": ["BUCKET"]}')),
    *(("PUT", "/keys/AKIAIOSFODNN7EXAMPLE", '{"active": false}'), ("DELETE", "/keys/AKIAIOSFODNN7EXAMPLE", "")),
    *(("POST", "/access/check?bucket=BUCKET", POLICY), ("POST", "/access/check", IDENTITY_POLICY)),
    ("POST", "/access/explain?user=amy&action=s3:GetObject&resource=BUCKET/KEY&aws:SourceIp=10.0.0.1", POLICY),
)


@dataclass(frozen=True, slots=True)
class ExampleRequest:
    """An HTTP request for the fuzzer to mutate. `login` selects how the request is authenticated."""

    method: str
    path: str
    query: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes = b""
    login: AuthMethod = "s3"

    def with_placeholders_filled(self, placeholders: Mapping[str, str]) -> ExampleRequest:
        """Return a copy of the request with each placeholder replaced by its value in `placeholders`."""

        def fill(text: str) -> str:
            for word, value in placeholders.items():
                text = text.replace(word, value)
            return text

        body = self.body
        for word, value in placeholders.items():
            body = body.replace(word.encode(), value.encode())
        headers = tuple((name, fill(value)) for name, value in self.headers)
        return replace(self, path=fill(self.path), query=fill(self.query), headers=headers, body=body)


_SUPPORTED = [operation for operation in OPERATIONS if operation.support == "full" and operation.name != "PostObject"]


def random_request(random: Random, *, is_operator: bool) -> ExampleRequest:
    """Return a request for a random operation of the object port, or of the operator port if `is_operator` is true."""
    chance = random.random()
    if chance < 0.65 and not is_operator:
        return random_s3_request(random, random.choice(_SUPPORTED if chance < 0.6 else OPERATIONS))
    if chance < 0.8 and not is_operator:
        return _random_iam_request(random)
    method, target, body = random.choice(_OPERATOR_REQUESTS if is_operator else _REST_REQUESTS)
    path, _, query = target.partition("?")
    return ExampleRequest(method, path, query, (), body.encode(), "bearer")


def random_xml_request(random: Random) -> ExampleRequest:
    """Return a request for a random S3 operation that has an XML body."""
    return random_s3_request(random, BY_NAME[random.choice(list(DOCUMENTS))], optional_max=0)


def random_s3_request(random: Random, operation: Operation, optional_max: int = 3) -> ExampleRequest:
    """Return a request for an S3 operation, with at most `optional_max` optional parameters and at most `optional_max`
    optional headers."""
    path = {"service": "/", "bucket": "/BUCKET", "object": "/BUCKET/KEY"}[operation.target]
    if operation.name in ("CreateBucket", "DeleteBucket"):
        path = "/spare"
    more = random.sample(operation.parameters, min(len(operation.parameters), random.randint(0, optional_max)))
    query = {name: _VALID_VALUES.get(name, "") for name in operation.query} | dict(operation.values)
    query |= {name: _random_parameter_value(random, name) for name in more}
    optional = [name.replace("*", "a") for name in operation.understood]
    names = (*operation.headers, *random.sample(optional, min(len(optional), random.randint(0, optional_max))))
    headers = {
        name: _VALID_VALUES.get(name, "") if name in operation.headers else _random_parameter_value(random, name)
        for name in names
    }
    body = DOCUMENTS.get(operation.name, "").encode()
    if operation.name == "PutBucketPolicy":
        body = POLICY.encode()
    elif operation.name in ("PutObject", "UploadPart"):
        body = b"content" * random.choice((0, 1, 1, 20, 1000, 12_000))
    text = "&".join(f"{name}={quote(value, safe='')}" if value else name for name, value in query.items())
    return ExampleRequest(operation.method, path, text, tuple(headers.items()), body)


def _random_parameter_value(random: Random, name: str) -> str:
    known = _VALID_VALUES.get(name)
    return known if known is not None and random.random() < 0.7 else random.choice(_UNUSUAL_VALUES)


def _random_iam_request(random: Random) -> ExampleRequest:
    action, (service, parameters) = random.choice(list(_ACTIONS.items()))
    given = {"Action": action, "Version": VERSIONS[service]}
    for parameter in parameters:
        if random.random() < 0.8:
            for name in _LISTS.get(parameter, (parameter,)):
                given[name] = _IAM_VALUES.get(name, "a") if random.random() < 0.9 else random.choice(_UNUSUAL_VALUES)
    if action == "CreateRole":
        given["AssumeRolePolicyDocument"] = TRUST_POLICY
    form = "&".join(f"{name}={quote(value, safe='')}" for name, value in given.items())
    return ExampleRequest(
        "POST", "/", "", (("content-type", "application/x-www-form-urlencoded"),), form.encode(), login=service
    )


def random_form_fields(random: Random) -> dict[str, str]:
    """Return random fields for a browser upload form (S3 POST Object), without the policy and the signature."""
    fields = {"key": "new/${filename}", "acl": "private", "success_action_status": "201", "x-amz-meta-a": "b"}
    fields |= {"tagging": _TAGS, "content-type": "text/plain", "x-amz-checksum-crc32": "AAAAAA=="}
    kept = {name: value for name, value in fields.items() if name == "key" or random.random() < 0.5}
    return {name: value if random.random() < 0.9 else random.choice(_UNUSUAL_VALUES) for name, value in kept.items()}


def encode_form_policy(bucket: str, fields: Mapping[str, str], expiration: str) -> str:
    """Return the base64-encoded policy of an upload form that allows exactly these fields."""
    conditions = [{"bucket": bucket}, *({name: value} for name, value in fields.items())]
    return base64.b64encode(json.dumps({"expiration": expiration, "conditions": conditions}).encode()).decode()
