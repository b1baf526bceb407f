"""Only this cluster makes session tokens, each for one access key and a time (S17).

Tokens of OpenID Connect issuers are in `tests.api.iam.test_web_identity`.
"""

import base64
import hashlib
import hmac
import json
import time
from urllib.parse import urlencode

from api.access.sessions import Session, seal_session
from cluster.sealing import Sealer
from tests.api.operations.test_users import ANN_SECRET, operator
from tests.api.s3 import browser_forms
from tests.api.s3.signed_client import ANN_DATA, Client, TwoUsers, session, two_users
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, SECRET, Answer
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
    return seal_session(sealer, access, Session(OWN_SECRET, now, expires_s, "ANNKEY", sealer.mark(secret)))


async def in_every_way(on: TwoUsers, client: Client) -> list[Answer]:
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
