"""Who may do what: each operation of the table, by six callers, on a bucket with seven settings.

The expected permissions are written by hand from AWS's documentation: S3 User Guide, 'Required permissions for Amazon
S3 API operations', 'Mapping of ACL permissions and access policy permissions' and 'Blocking public access'. Requests
are signed and go through the whole cluster. Bodies of changes are mostly invalid, so an allowed one changes nothing.
"""

import json

import pytest
import trio

from api.protocols.s3.protocol.operations import OPERATIONS, Operation
from cluster.sealing import Sealer
from metaraft.protocol.iam.commands import AddUser, SetInlinePolicy
from metaraft.protocol.iam.model import AccessKey, Entity, User
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.signed_client import Client, TwoUsers, code, two_users
from tests.api.users import ANN_SECRET, BOB_SECRET
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, SECRET
from tests.http_response import HttpResponse

# ---- what each operation needs

L, V, U, G, P, D, S, K, X = "LVUGPDSKX"
"""List objects, versions, uploads; get, put, delete objects; list own buckets, create buckets; anything else."""

NEEDED = {
    "ListBuckets": S,
    "CreateBucket": K,
    **dict.fromkeys(("HeadBucket", "ListObjects", "ListObjectsV2", "CreateSession"), L),
    "ListObjectVersions": V,
    "ListMultipartUploads": U,
    **dict.fromkeys(("GetObject", "HeadObject", "GetPart", "SelectObjectContent"), G),
    **dict.fromkeys(
        (
            "PutObject",
            "PostObject",
            "CreateMultipartUpload",
            "UploadPart",
            "CompleteMultipartUpload",
        ),
        P,
    ),
    **dict.fromkeys(("CopyObject", "UploadPartCopy"), P + G),
    "RenameObject": P + G + D,
    "GetObjectAttributes": G + X,
    **dict.fromkeys(("DeleteObject", "DeleteObjects"), D),
}
"""All other operations need X: only the owner and root have it."""

# ---- who has these permissions

ALL = L + V + U + G + P + D + S + K + X
READER, WRITER = L + G, P + D
"""Two users of the owner's account, whose own policies allow this much."""

PERMISSIONS: dict[str, dict[str, str]] = {
    "private": {"anonymous": "", "other": S + K, "reader": READER, "writer": WRITER},
    "public-read": {"anonymous": L + G, "other": S + K + L + G, "reader": READER, "writer": WRITER + L + G},
    "authenticated-read": {"anonymous": "", "other": S + K + L + G, "reader": READER, "writer": WRITER + L + G},
    "acl grant": {"anonymous": "", "other": S + K + L + V + U + G + P, "reader": READER, "writer": WRITER},
    "policy grant": {"anonymous": "", "other": S + K + L + G + P, "reader": READER, "writer": WRITER},
    "policy deny": {
        "anonymous": L,
        "other": S + K + L,
        "reader": L,
        "writer": WRITER + L,
        "owner": ALL.replace(G, ""),
        "root": ALL.replace(G, ""),
    },
    "public access block": {"anonymous": "", "other": S + K, "reader": READER, "writer": WRITER + L + G},
}


# ---- the settings


def statement(effect: str, principal: object, *actions: str, **more: object) -> dict[str, object]:
    resources = ["arn:aws:s3:::anns", "arn:aws:s3:::anns/*"]
    return {"Effect": effect, "Principal": principal, "Action": list(actions), "Resource": resources, **more}


READ = ("s3:GetObject", "s3:ListBucket")
KEYS_ONLY = {"StringNotEquals": {"aws:PrincipalType": "Anonymous"}}
POLICIES = {
    "public-read": [statement("Allow", "*", *READ)],
    "authenticated-read": [statement("Allow", "*", *READ, Condition=KEYS_ONLY)],
    "policy grant": [statement("Allow", {"CanonicalUser": "bob-id"}, *READ, "s3:PutObject")],
    "policy deny": [statement("Allow", "*", *READ), statement("Deny", "*", "s3:GetObject")],
    "public access block": [statement("Allow", "*", *READ)],
}


async def apply(on: TwoUsers, setting: str) -> None:
    """Give Ann's bucket a setting."""

    async def put(target: str, document: str = "", **headers: str) -> None:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        answer = await on.ann("PUT", target, document.encode(), named)
        assert answer.status in (200, 204), answer.body

    if setting in POLICIES:
        await put("/anns?policy", json.dumps({"Version": "2012-10-17", "Statement": POLICIES[setting]}))
    if setting == "acl grant":
        rule = "<Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule>"
        await put("/anns?ownershipControls", f"<OwnershipControls>{rule}</OwnershipControls>")
        await put("/anns?acl", x_amz_grant_read="id=bob-id", x_amz_grant_write="id=bob-id")
        await put("/anns/k?acl", x_amz_grant_read='id="bob-id"')
    if setting == "public access block":
        flag = "<RestrictPublicBuckets>true</RestrictPublicBuckets>"
        await put("/anns?publicAccessBlock", f"<PublicAccessBlockConfiguration>{flag}</PublicAccessBlockConfiguration>")


async def add_users(on: TwoUsers) -> None:
    """Add the reader and the writer to Ann's account."""
    meta, sealer = on.cluster.apps.meta, Sealer(CLUSTER_KEY)
    for name, actions in (("reader", list(READ)), ("writer", ["s3:PutObject", "s3:DeleteObject"])):
        access = f"{name.upper()}KEY"
        user = User(name, f"{name}-id", name, "", account="ann-id")
        document = {"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": actions, "Resource": "*"}}
        for command in (
            AddUser(user, AccessKey(access, name, sealer.seal(ANN_SECRET, access))),
            SetInlinePolicy(Entity("user", "ann-id", name), "own", json.dumps(document)),
        ):
            await meta.commit(command, deadline=trio.current_time() + 5)


# ---- the requests

KEYS = {
    "other": ("BOBKEY", BOB_SECRET),
    "reader": ("READERKEY", ANN_SECRET),
    "writer": ("WRITERKEY", ANN_SECRET),
    "owner": ("ANNKEY", ANN_SECRET),
    "root": (ACCESS, SECRET),
}
UPLOAD = "0" * 32
DELETE = b"<Delete><Object><Key>gone</Key></Object></Delete>"
TAGS = b"<Tagging><TagSet/></Tagging>"


async def send(on: TwoUsers, caller: str, operation: Operation) -> HttpResponse:
    """A request for an operation on Ann's bucket or the key `k` in it."""
    path = {"service": "/", "bucket": "/anns", "object": "/anns/k"}[operation.target]
    headers: dict[str, str] = dict.fromkeys(operation.headers, "/anns/k")
    body = b"x" if operation.method in ("PUT", "POST") else b""
    match operation.name:
        case "CreateBucket":
            body = b""
        case "PutObject" | "CopyObject":
            path = f"/anns/by-{caller}"
        case "DeleteObject":
            path = "/anns/gone"
        case "DeleteObjects":
            body, headers = DELETE, {"content-md5": md5(DELETE)}
        case "RenameObject":
            body, headers = b"", {"x-amz-rename-source": "anns/k"}
        case "PutObjectTagging":
            body = TAGS
        case "GetObjectAttributes":
            headers = {"x-amz-object-attributes": "ETag"}
        case "PostObject":
            fields = {"key": f"form-{caller}"}
            if caller != "anonymous":
                access, secret = KEYS[caller]
                fields = browser_forms.signed("anns", fields, access_key=access, secret_key=secret)
            form = {"content-type": browser_forms.CONTENT_TYPE}
            return await on.anonymous("POST", path, browser_forms.body(fields, b"x"), form)
    query = {name: UPLOAD if name == "uploadId" else "1" for name in operation.query} | dict(operation.values)
    target = f"{path}?{'&'.join(f'{name}={value}' for name, value in query.items())}" if query else path
    if caller == "anonymous":
        return await on.anonymous(operation.method, target, body, headers)
    return await Client(on.cluster, *KEYS[caller])(operation.method, target, body, headers)


def is_denied(answer: HttpResponse) -> bool:
    """DeleteObjects reports a refusal for each key."""
    return answer.status == 403 or b"<Code>AccessDenied</Code>" in answer.body


@pytest.mark.sample("policy grant")
@pytest.mark.parametrize("setting", PERMISSIONS)
@pytest.mark.slow
async def test_each_operation_is_allowed_to_exactly_those_with_the_right(setting: str) -> None:
    wrong = []
    last = sorted(OPERATIONS, key=lambda operation: operation.method == "DELETE")  # the owner's remove the setting
    async with two_users() as on:
        await add_users(on)
        await apply(on, setting)
        for caller in ("anonymous", *KEYS):
            if caller == "root":
                await apply(on, setting)
            permissions = PERMISSIONS[setting].get(caller, ALL)
            for operation in last:
                answer = await send(on, caller, operation)
                allowed = set(NEEDED.get(operation.name, X)) <= set(permissions)
                if is_denied(answer) == allowed or answer.status in (500, 503):
                    wrong.append((caller, operation.name, answer.status, code(answer), allowed))
    assert wrong == []
