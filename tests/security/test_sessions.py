"""Only this cluster makes session tokens, each for one access key and a time (S17).

Tokens of OpenID Connect issuers are in `tests.api.protocols.iam.test_web_identity`.
"""

import base64
import hashlib
import hmac
import json
import time
from urllib.parse import urlencode

import msgspec
import pytest
import trio

from api.core.access.sessions import Session, open_session, seal_session
from cluster.errors import Refused
from cluster.identity import Credentials
from cluster.sealing import Sealer
from metaraft.protocol.iam.commands import ChangeAccessKey
from metaraft.protocol.iam.queries import GetIdentity
from tests.api.protocols.iam.local_iam import ROOT, LocalIam, Signer
from tests.api.protocols.iam.sdk import document, trust
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.signed_client import ANN_DATA, Client, TwoUsers, session, two_users
from tests.api.users import ANN_SECRET, operator
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, SECRET
from tests.http_response import HttpResponse
from tests.security.anns_bucket import FORM

FORGED, OWN_SECRET = "ASIAFORGEDFORGED0000", "a-secret-that-the-forger-knows"


def jwt(algorithm: str, key: bytes | None, **claims: object) -> str:
    """A JSON Web Token that names its secret, as some stores accept."""
    named = {"accessKey": FORGED, "parent": "ANNKEY", "secretKey": OWN_SECRET, **claims}
    parts = [base64.urlsafe_b64encode(json.dumps(part).encode()) for part in ({"alg": algorithm, "typ": "JWT"}, named)]
    text = b".".join(part.rstrip(b"=") for part in parts)
    signature = b"" if key is None else base64.urlsafe_b64encode(hmac.digest(key, text, "sha256")).rstrip(b"=")
    return f"{text.decode()}.{signature.decode()}"


def sealed(key: bytes, access: str = FORGED, expires_s: int | None = None, secret: str = ANN_SECRET) -> str:
    """A token in the format of this cluster for Ann, whose secret it has a mark of, encrypted with some key."""
    now, sealer = int(time.time()), Sealer(key)
    expires_s = now + 900 if expires_s is None else expires_s
    return seal_session(sealer, access, Session(OWN_SECRET, now, expires_s, "ANNKEY", sealer.keyed_hash(secret)))


async def in_every_way(on: TwoUsers, client: Client) -> list[HttpResponse]:
    """A request to S3 with the signature in the header, in the query and in a form, and one to STS."""
    fields = {"key": "form", "x-amz-security-token": client.token}
    form = browser_forms.signed("anns", fields, access_key=client.access, secret_key=client.secret)
    sts = Client(on.cluster, client.access, client.secret, client.token, service="sts")
    body = urlencode({"Action": "GetCallerIdentity", "Version": "2011-06-15"}).encode()
    return [
        await client("GET", "/anns/k"),
        await on.anonymous("GET", client.presign("GET", "/anns/k")),
        await on.anonymous("POST", "/anns", browser_forms.body(form, b"x"), FORM),
        await sts("POST", "/", body, {"content-type": "application/x-www-form-urlencoded"}),
    ]


async def test_s17_a_forged_session_token_is_refused() -> None:
    async with two_users() as on:
        genuine, other = await session(on.ann), await session(on.ann)
        assert [answer.status for answer in await in_every_way(on, genuine)] == [200, 200, 204, 200]
        assert (await on.ann("DELETE", "/anns/form")).status == 204
        genuine_format = Client(on.cluster, FORGED, OWN_SECRET, sealed(CLUSTER_KEY))
        assert (await genuine_format("GET", "/anns/k")).body == ANN_DATA, "only what is wrong below is wrong"
        guesses = [SECRET, ACCESS, ANN_SECRET, "test-cluster", "", "secret"]
        keys = [hashlib.sha256(guess.encode()).digest() for guess in guesses] + [bytes(32), SECRET.encode()[:16] * 2]
        tokens = [
            jwt("none", None, exp=2**33),
            jwt("none", None),
            *(jwt("HS256", guess.encode(), exp=2**33) for guess in guesses),
            *map(sealed, keys),
            sealed(CLUSTER_KEY, expires_s=0),
            sealed(CLUSTER_KEY, expires_s=int(time.time()) - 1),
            sealed(CLUSTER_KEY, access="ASIAANOTHERKEY000000"),
            sealed(CLUSTER_KEY, secret="not-anns-secret"),
            "x",
        ]
        for number, token in enumerate(tokens):
            answers = await in_every_way(on, Client(on.cluster, FORGED, OWN_SECRET, token))
            assert [answer.status for answer in answers] == [403] * 4, number
        for mixed in (
            Client(on.cluster, genuine.access, genuine.secret, other.token),
            Client(on.cluster, genuine.access, other.secret, other.token),
            Client(on.cluster, other.access, genuine.secret, other.token),
            Client(on.cluster, "ANNKEY", ANN_SECRET, genuine.token),
            Client(on.cluster, ACCESS, SECRET, genuine.token),
            Client(on.cluster, genuine.access, genuine.secret),
        ):
            assert [answer.status for answer in await in_every_way(on, mixed)] == [403] * 4
        assert (await on.ann("GET", "/anns/form")).status == 404


async def test_s17_a_session_ends_with_the_key_that_it_was_made_by() -> None:
    async with two_users() as on:
        temporary = await session(on.ann)
        assert (await temporary("GET", "/anns/k")).body == ANN_DATA
        assert (await operator(on.cluster, "DELETE", "/keys/ANNKEY")).status == 204
        answers = await in_every_way(on, temporary)
        assert [answer.status for answer in answers] == [403] * 4


async def role_sessions(iam: LocalIam, by: Signer) -> list[Signer]:
    """A session of a role that may do everything, and two more, each made by the one before."""
    number = (await iam("GetCallerIdentity")).value("GetCallerIdentityResult", "Account")
    await iam.done("CreateRole", RoleName="admin", AssumeRolePolicyDocument=trust(number))
    await iam.done("PutRolePolicy", RoleName="admin", PolicyName="p", PolicyDocument=document("*"))
    role, chain = {"RoleArn": f"arn:aws:iam::{number}:role/admin", "RoleSessionName": "work"}, [by]
    for _ in range(3):
        chain.append((await iam.done("AssumeRole", chain[-1], **role)).signer)
    return chain[1:]


async def working(iam: LocalIam, signers: list[Signer]) -> list[bool]:
    """Whether each is accepted as by S3, which uses cached sessions; STS must agree."""
    found = []
    for signer in signers:
        try:
            await iam.keyring.decrypt_session_token(signer.access_key, signer.token, deadline=trio.current_time() + 5)
        except Refused:
            found.append(False)
        else:
            found.append(True)
        assert ((await iam("GetCallerIdentity", signer)).status == 200) == found[-1]
    return found


@pytest.mark.parametrize("end", ["deleted", "inactive", "expired"])
async def test_s17_sessions_of_users_and_of_chained_roles_end_with_their_key(end: str) -> None:
    iam = LocalIam()
    ann = await iam.user("ann", document("sts:AssumeRole"))
    sessions = [(await iam.done("GetSessionToken", ann)).signer, *await role_sessions(iam, ann)]
    iam.meta.state.do(ChangeAccessKey(ann.access_key, expires_ms=int(iam.now() + 300) * 1000))
    assert await working(iam, sessions) == [True] * 4
    key = {"UserName": "ann", "AccessKeyId": ann.access_key}
    if end == "deleted":
        await iam.done("DeleteAccessKey", **key)
    elif end == "inactive":
        await iam.done("UpdateAccessKey", **key, Status="Inactive")
    else:
        iam.skipped_s = 300
    assert await working(iam, sessions) == [False] * 4


async def test_s17_sessions_of_roles_end_with_the_secret_of_root_that_made_them() -> None:
    iam = LocalIam()
    sessions, rotated = await role_sessions(iam, ROOT), Credentials(ROOT.access_key, "another-secret")
    iam.keyring.replace_root_secret(rotated, [ROOT.secret_key])
    assert await working(iam, sessions) == [True] * 3
    iam.keyring.replace_root_secret(rotated)
    assert await working(iam, sessions) == [False] * 3


async def test_a_session_of_a_role_without_a_key_works_until_it_expires() -> None:
    iam, sealer = LocalIam(), Sealer(bytes(32))
    made, *_ = await role_sessions(iam, await iam.user("ann", document("sts:AssumeRole")))
    content = open_session(sealer, made.access_key, made.token, iam.now())
    token = seal_session(sealer, made.access_key, msgspec.structs.replace(content, parent="", mark=b""))
    await iam.done("DeleteAccessKey", UserName="ann", AccessKeyId=content.parent)
    assert await working(iam, [made, Signer(made.access_key, made.secret_key, token)]) == [False, True]


async def test_the_expiration_of_a_session_is_not_later_than_that_of_its_key() -> None:
    iam = LocalIam()
    ann, expires_s = await iam.user("ann", document("sts:AssumeRole")), int(iam.now() + 300)
    iam.meta.state.do(ChangeAccessKey(ann.access_key, expires_ms=expires_s * 1000))
    for made in [(await iam.done("GetSessionToken", ann)).signer, *await role_sessions(iam, ann)]:
        assert open_session(Sealer(bytes(32)), made.access_key, made.token, 0).expires_s == expires_s


@pytest.mark.parametrize("expires", [True, False])
async def test_s14_a_new_key_expires_with_the_key_that_made_it_also_through_roles(expires: bool) -> None:
    iam = LocalIam()
    ann, _ = await iam.user("ann", document("*")), await iam.user("bob")
    expires_ms = int(iam.now() * 1000) + 7_200_000 if expires else 0
    iam.meta.state.do(ChangeAccessKey(ann.access_key, expires_ms=expires_ms))
    for by in (ann, *await role_sessions(iam, ann)):
        for name in ("ann", "bob"):
            made = (await iam.done("CreateAccessKey", by, UserName=name)).signer
            assert iam.meta.run_query_with_reader(GetIdentity(made.access_key)).key.expires_ms == expires_ms


async def test_s14_a_key_cannot_activate_one_that_outlasts_it() -> None:
    iam = LocalIam()
    ann, expires_ms = await iam.user("ann", document("*")), int(iam.now() * 1000) + 7_200_000
    other = (await iam.done("CreateAccessKey", ann)).signer.access_key
    iam.meta.state.do(ChangeAccessKey(ann.access_key, expires_ms=expires_ms))
    await iam.done("UpdateAccessKey", ann, AccessKeyId=other, Status="Active")  # changes nothing
    for others_ms, code in ((0, "AccessDenied"), (expires_ms + 1, "AccessDenied"), (expires_ms, "")):
        iam.meta.state.do(ChangeAccessKey(other, expires_ms=others_ms))
        await iam.done("UpdateAccessKey", ann, AccessKeyId=other, Status="Inactive")
        assert (await iam("UpdateAccessKey", ann, AccessKeyId=other, Status="Active")).code == code
    assert (await iam("UpdateAccessKey", ann, AccessKeyId="AKIAMISSINGMISSING00", Status="Active")).status == 404
