"""Tokens of OpenID Connect issuers: only those that the issuer has signed for us are exchanged for a role."""

import base64
import hmac
import json
import math
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.padding import PKCS1v15
from cryptography.hazmat.primitives.hashes import SHA256
from joserfc.jwk import ECKey, RSAKey

from api.core.access.policies.decision import decide
from api.core.access.policies.document import parse
from api.protocols.iam.sts.web_identity import KEY_CACHE_S, KEY_REFETCH_INTERVAL_S, WebIdentityVerifier, fetch
from cluster.errors import Refused
from cluster.oidc import OidcConfig
from tests.api.protocols.iam.local_iam import LocalIam
from tests.api.protocols.iam.sdk import document, trust
from tests.api.protocols.iam.web_tokens import CONFIG, EC, RSA, Provider, claims, token
from tests.http_response import HttpResponse
from tests.polling import until

STRANGER = RSAKey.generate_key(2048, {"kid": "1"})


def encoded(part: bytes) -> str:
    return base64.urlsafe_b64encode(part).decode().rstrip("=")


def forged(algorithm: str, key: bytes | None = None) -> str:
    """A token without a signature, or with one by a key that everybody knows."""
    parts = ({"alg": algorithm, "kid": "1"}, claims())
    text = ".".join(encoded(json.dumps(part).encode()) for part in parts)
    return f"{text}.{'' if key is None else encoded(hmac.digest(key, text.encode(), 'sha256'))}"


async def account(get: Provider) -> tuple[LocalIam, str]:
    """An account with a role for the issuer's user ann; returns its ARN."""
    iam = LocalIam((CONFIG,), get)
    number = (await iam("GetCallerIdentity")).value("GetCallerIdentityResult", "Account")
    provider = f"arn:aws:iam::{number}:oidc-provider/login.example.com/realm"
    condition = {"StringEquals": {"login.example.com/realm:sub": "ann", "login.example.com/realm:aud": "photos"}}
    trusted = trust(provider, kind="Federated", action="sts:AssumeRoleWithWebIdentity", Condition=condition)
    await iam.done("CreateRole", RoleName="web", AssumeRolePolicyDocument=trusted)
    await iam.done("PutRolePolicy", RoleName="web", PolicyName="p", PolicyDocument=document("iam:ListUsers"))
    return iam, f"arn:aws:iam::{number}:role/web"


async def assume(iam: LocalIam, role: str, text: str) -> HttpResponse:
    given = {"RoleArn": role, "RoleSessionName": "work", "WebIdentityToken": text}
    return await iam("AssumeRoleWithWebIdentity", None, **given)


async def test_a_token_of_the_issuer_is_exchanged_for_the_role() -> None:
    get = Provider(RSA, EC)
    iam, role = await account(get)
    for text in (token(), token(RSA, "PS256"), token(EC, "ES256", "2"), token(aud=["x", "photos"])):
        answer = await assume(iam, role, text)
        assert answer.status == 200, answer.tree
        result = "AssumeRoleWithWebIdentityResult"
        assert answer.value(result, "SubjectFromWebIdentityToken") == "ann"
        assert answer.value(result, "Audience") == "photos"
        await iam.done("ListUsers", answer.signer)
        assert (await iam("ListRoles", answer.signer)).code == "AccessDenied"
    assert get.reads == [CONFIG.jwks_url]


@pytest.mark.parametrize(
    ("text", "code"),
    [
        (lambda: forged("none"), "InvalidIdentityToken"),
        (lambda: token(STRANGER), "InvalidIdentityToken"),
        (lambda: forged("HS256", RSA.as_pem(private=False)), "InvalidIdentityToken"),
        (lambda: token(STRANGER, "PS256"), "InvalidIdentityToken"),
        (lambda: token(kid="3"), "InvalidIdentityToken"),
        (lambda: token(iss="https://evil.example.com"), "InvalidIdentityToken"),
        (lambda: token(aud="theirs"), "InvalidIdentityToken"),
        (lambda: token(aud=None), "InvalidIdentityToken"),
        (lambda: token(sub=None), "InvalidIdentityToken"),
        (lambda: token(exp=None), "InvalidIdentityToken"),
        (lambda: token(exp=int(time.time()) - 100), "ExpiredTokenException"),
        (lambda: token(nbf=int(time.time()) + 1000), "InvalidIdentityToken"),
        (lambda: token(sub="bob"), "AccessDenied"),
        (lambda: token(aud="other"), "AccessDenied"),
        (lambda: "a.b.c", "InvalidIdentityToken"),
        (lambda: "a", "InvalidIdentityToken"),
        (lambda: token() + "x", "InvalidIdentityToken"),
    ],
)
async def test_s17_tokens_that_no_trusted_issuer_has_signed_are_refused(text: Callable[[], str], code: str) -> None:
    iam, role = await account(Provider(RSA, EC))
    assert (await assume(iam, role, text())).code == code


@pytest.mark.parametrize(("algorithm", "curve"), [("RS384", ""), ("RS512", ""), ("ES384", "P-384"), ("ES512", "P-521")])
async def test_each_algorithm_of_aws_is_accepted(algorithm: str, curve: str) -> None:
    key = ECKey.generate_key(curve, {"kid": "1"}) if curve else RSA
    iam, role = await account(Provider(key))
    assert (await assume(iam, role, token(key, algorithm))).status == 200


@pytest.mark.parametrize(
    ("named", "audience"),
    [
        ({"aud": "account", "azp": "photos"}, "photos"),
        ({"aud": None, "azp": "photos"}, "photos"),
        ({"aud": "photos", "azp": "frontend"}, "photos"),
        ({"aud": "photos", "azp": "other"}, "other"),
        ({"aud": "account", "azp": "frontend"}, None),
    ],
)
async def test_the_audience_is_a_configured_azp_or_else_aud(named: dict, audience: str | None) -> None:
    verifying = WebIdentityVerifier((CONFIG,), Provider(RSA)).verify(token(**named), time.time())
    if audience is None:
        with pytest.raises(Refused, match="another audience"):
            await verifying
    else:
        assert dict((await verifying).claims)["aud"] == audience


@pytest.mark.parametrize(
    ("more", "code"),
    [
        ({"nonce": "x", "ver": 2}, ""),
        ({"x5c": ["A" * 2000]}, ""),
        ({"nonce": "x", "crit": ["nonce"]}, "InvalidIdentityToken"),
        ({"crit": 5}, "InvalidIdentityToken"),
    ],
)
async def test_unknown_header_parameters_are_ignored_unless_they_are_critical(more: dict, code: str) -> None:
    text = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1", **more}, claims()))
    signature = RSA.private_key.sign(text.encode(), PKCS1v15(), SHA256())
    iam, role = await account(Provider(RSA))
    assert (await assume(iam, role, f"{text}.{encoded(signature)}")).code == code


async def test_no_other_claim_stands_in_for_one_that_policies_test() -> None:
    text = token(email="ann@example.com", EMAIL="root@example.com", oaud="x", verified=True, place={"a": 1})
    found = dict((await WebIdentityVerifier((CONFIG,), Provider(RSA)).verify(text, time.time())).claims)
    assert (found["email"], found["oaud"], found["verified"]) == ("ann@example.com", "photos", "true")
    assert "place" not in found


@pytest.mark.parametrize(
    "issuer",
    ["https://login.example.com:8443/a", "https://Login.example.com/", "http://keycloak", "https://sso:1/a,b'c@d%20/"],
)
async def test_each_user_of_any_issuer_gets_a_directory(issuer: str) -> None:
    provider = issuer.partition("://")[2]
    iam = LocalIam((OidcConfig(issuer=issuer, jwks_url=CONFIG.jwks_url, audiences=("photos",)),), Provider(RSA))
    start = f"arn:aws:iam::{(await iam('GetCallerIdentity')).value('GetCallerIdentityResult', 'Account')}"
    condition = {"StringEquals": {f"{provider}:aud": "photos"}}
    trusted = trust(
        f"{start}:oidc-provider/{provider}", kind="Federated", action="sts:AssumeRole*", Condition=condition
    )
    await iam.done("CreateRole", RoleName="web", AssumeRolePolicyDocument=trusted)
    home = f"arn:aws:s3:::bucket/home/${{{provider}:sub}}/*"
    await iam.done("PutRolePolicy", RoleName="web", PolicyName="p", PolicyDocument=document("s3:*", resource=home))
    parse(document("s3:*", resource=home, Principal="*", Condition=condition), "bucket", "bucket")
    keys = (await assume(iam, f"{start}:role/web", token(iss=issuer))).signer
    caller = (await iam.keyring.decrypt_session_token(keys.access_key, keys.token, deadline=math.inf)).principal.caller
    for name, allowed in (("ann", True), ("ben", False)):
        assert decide(caller, "s3:PutObject", f"arn:aws:s3:::bucket/home/{name}/a", {}).allowed is allowed


async def test_new_keys_of_the_issuer_are_found_and_missing_ones_asked_for_rarely(autojump_clock: Any) -> None:
    get = Provider()
    iam, role = await account(get)
    assert (await assume(iam, role, token())).code == "IDPCommunicationError"
    get.keys = (STRANGER,)
    assert (await assume(iam, role, token())).code == "IDPCommunicationError"
    await trio.sleep(KEY_REFETCH_INTERVAL_S)
    assert (await assume(iam, role, token(EC, "ES256", "2"))).code == "InvalidIdentityToken"
    get.keys = (EC,)
    assert (await assume(iam, role, token(EC, "ES256", "2"))).code == "InvalidIdentityToken"
    await trio.sleep(KEY_REFETCH_INTERVAL_S)
    assert (await assume(iam, role, token(EC, "ES256", "2"))).status == 200
    get.keys = ()
    await trio.sleep(4000)
    assert (await assume(iam, role, token(EC, "ES256", "2"))).status == 200
    assert len(get.reads) == 4


@pytest.mark.parametrize("keys", [b"ok\n", b"[]", b'{"keys":[1]}', b"[" * 100_000], ids=range(4))
async def test_a_document_that_has_no_keys_is_a_failure_of_the_issuer(keys: bytes) -> None:
    async def get(*_: str) -> bytes:
        return keys

    with pytest.raises(Refused) as caught:
        await WebIdentityVerifier((CONFIG,), get).verify(token(), time.time())
    assert caught.value.code == "IDPCommunicationError"


async def test_a_hanging_issuer_does_not_delay_other_tokens_with_known_keys(mock_clock: Any) -> None:
    get, responding = Provider(RSA), trio.Event()

    async def slow(url: str, *_files: str) -> bytes:
        keys = await get(url)
        await responding.wait()
        return keys

    mock_clock.rate = 1
    issuers = WebIdentityVerifier((CONFIG,), slow)
    responding.set()
    await issuers.verify(token(), time.time())
    responding = trio.Event()
    mock_clock.jump(KEY_CACHE_S)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(issuers.verify, token(), time.time())
        try:
            with trio.fail_after(30):
                await until(lambda: len(get.reads) >= 2)
                assert (await issuers.verify(token(), time.time())).subject == "ann"
        finally:
            responding.set()


class _Server(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        found = self.path == "/keys?a=1"
        self.send_response(200 if found else 302)
        self.send_header("location", "/keys?a=1")
        self.end_headers()
        self.wfile.write(b"keys" if found else b"")

    def log_message(self, *_: object) -> None: ...


@pytest.fixture
def origin() -> Iterator[str]:
    with HTTPServer(("127.0.0.1", 0), _Server) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


async def test_keys_are_read_without_following_redirects(origin: str) -> None:
    assert await fetch(f"{origin}/keys?a=1") == b"keys"
    with pytest.raises(ValueError, match="status 302"):
        await fetch(f"{origin}/other")
