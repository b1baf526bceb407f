"""Sign-in by an OpenID Connect issuer: who gets which role, what is refused, and what each refusal says."""

import json
import os
import time
from itertools import cycle
from types import SimpleNamespace
from urllib.parse import unquote, urlsplit

import msgspec
import pytest
import trio

from api.app import build_api_process
from api.operator.console import issuers, sessions
from api.protocols.iam.sts.claims import seal_claims, unseal_claims
from api.runtime.server.audit_log import AuditLog
from cluster.errors import Refused
from cluster.identity import Credentials, NodeIdentity
from cluster.oidc import OidcConfig, why_oidc_invalid
from cluster.sealing import Sealer
from tests.api.operator.administrators import BUILT_IN, Person, root_of
from tests.api.operator.console.issuer_sign_in import PAGE, cluster_with, come_back, sign_in
from tests.api.protocols.iam.issuer import running_issuer
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, SECRET, refused


@pytest.fixture(autouse=True)
def no_cas(monkeypatch):
    """Each call to the issuer would else load all certificates of the system."""
    for name in ("SSL_CERT_FILE", "CURL_CA_BUNDLE", "REQUESTS_CA_BUNDLE"):
        monkeypatch.setenv(name, os.devnull)


@pytest.fixture
def issuer():
    with running_issuer() as found:
        found.claims = {"sub": "17", "email": "ann@example.com", "groups": ["staff", "admins"]}
        yield found


def failure(answer):
    assert "set-cookie" not in answer.headers
    return refused(answer, 400, "SignInFailed")["message"]


async def test_a_user_gets_the_first_role_that_trusts_him_and_its_permissions_in_all_apis(issuer) -> None:
    async with cluster_with(issuer, label="Staff") as cluster:
        ann, bob = Person(cluster), Person(cluster)
        assert (await ann.call("GET", "/issuers")).json == {"issuers": [{"issuer": issuer.url, "label": "Staff"}]}
        facts = (await sign_in(ann, issuer)).json
        assert (facts["name"], facts["role"], facts["root"]) == ("ann@example.com", "admins", False)
        assert facts == (await ann.call("GET", "/session")).json
        assert (await ann.call("GET", "/operator/users")).status == 200
        assert (await ann.call("PUT", "/rest/objects/k", b"text")).status == 201
        assert (await ann.call("GET", "/s3/default/k?tagging")).status == 200
        await ann.done("CreateGroup", GroupName="g")
        link = urlsplit((await ann.call("POST", "/links", {"bucket": "default", "key": "k"})).json["url"])
        assert (
            await cluster.call("GET", f"{link.path}?{link.query}", None, {"host": link.netloc}, key=None)
        ).body == b"text"

        issuer.claims = {"sub": "b ö", "groups": "staff"}
        assert (await sign_in(bob, issuer)).json["arn"].endswith(":assumed-role/staff/b__")
        refused(await bob.call("GET", "/operator/users"), 403, "AccessDenied")
        refused(await bob.call("PUT", "/rest/objects/k", b"x"), 403, "AccessDenied")
        keys = (await bob.call("GET", "/credentials")).json
        key = {"authorization": f"Bearer {keys['access_key']}:{keys['secret_key']}"}
        token = {"x-amz-security-token": keys["session_token"]}
        assert (await cluster.call("GET", "/objects/k", key=key | token)).body == b"text"
        for wrong in (key, {"authorization": f"Bearer {keys['access_key']}:guess"} | token):
            refused(await cluster.call("GET", "/objects/k", key=wrong), 401, "InvalidCredentials")
        refused(await (await root_of(cluster)).call("GET", "/credentials"), 403, "AccessDenied")

        issuer.claims = {"sub": "eve", "groups": ["guests"]}
        message = refused(await sign_in(Person(cluster), issuer), 403, "AccessDenied")["message"]
        assert "gone does not exist, admins does not trust this user" in message
        assert "sub = eve; groups = guests" in message


async def test_400_groups_may_come_from_the_token_or_from_user_info(issuer) -> None:
    groups = [f"cn=team {number},ou=groups,ou=headquarters,dc=example,dc=com" for number in range(399)]
    async with cluster_with(issuer) as cluster:
        ann = Person(cluster)
        issuer.user_info = {"sub": "17", "email": "ann@example.com", "groups": [*groups, "admins"]}
        for claims, role in (({"groups": [*groups, "staff"]}, "staff"), ({}, "admins")):
            issuer.claims = {"sub": "17"} | claims
            facts = (await sign_in(ann, issuer)).json
            assert (facts["name"], facts["role"]) == ("ann@example.com", role)
        issuer.user_info["sub"] = "18"
        message = refused(await sign_in(ann, issuer), 503, "IssuerUnavailable")["message"]
        assert "the UserInfo response is about another user" in message
        issuer.claims["groups"] = groups * 4
        assert "the maximum is 100000" in failure(await sign_in(ann, issuer))


async def test_a_refusal_names_the_claim_that_a_role_lacks(issuer) -> None:
    async with cluster_with(issuer) as cluster:
        root, ann, provider = await root_of(cluster), Person(cluster), issuer.url.removeprefix("http://")
        trust = json.loads(unquote((await root.done("GetRole", RoleName="staff"))["Role"]["AssumeRolePolicyDocument"]))
        trust["Statement"]["Condition"]["StringEquals"] = {f"{provider}:email_verified": "true"}
        await root.done("UpdateAssumeRolePolicy", RoleName="staff", PolicyDocument=json.dumps(trust))
        issuer.claims["groups"] = ["staff"]
        issuer.user_info = {"sub": "17", "email": "other@example.com", "email_verified": True}
        message = refused(await sign_in(ann, issuer), 403, "AccessDenied")["message"]
        assert "admins does not trust this user (denied: the claim groups has no accepted value)" in message
        assert "staff does not trust this user (denied: the claim email_verified is missing)" in message
        issuer.user_info["email"] = issuer.claims["email"]
        assert (await sign_in(ann, issuer)).json["role"] == "staff"
        issuer.claims["https://aws.amazon.com/tags"] = {"principal_tags": {"a": "b"}}
        assert "sts:TagSession" in refused(await sign_in(ann, issuer), 403, "AccessDenied")["message"]


async def test_a_failure_of_user_info_lifts_no_restriction(issuer) -> None:
    async with cluster_with(issuer) as cluster:
        root, ann, provider = await root_of(cluster), Person(cluster), issuer.url.removeprefix("http://")
        trust = json.loads(unquote((await root.done("GetRole", RoleName="staff"))["Role"]["AssumeRolePolicyDocument"]))
        allow, left = trust["Statement"], {f"{provider}:state": "left"}
        deny = allow | {"Effect": "Deny"}
        issuer.claims = {"sub": "17", "groups": ["staff"]}
        for statements, expected in (
            ([allow, deny | {"Condition": {"StringEquals": left}}], [200, 403, 503]),
            ([allow | {"Condition": allow["Condition"] | {"StringNotEquals": left}}], [200, 403, 503]),
            ([allow], [200, 200, 503]),
        ):
            document = json.dumps({"Statement": statements})
            await root.done("UpdateAssumeRolePolicy", RoleName="staff", PolicyDocument=document)
            for info, status in zip(({"sub": "17"}, {"sub": "17", "state": "left"}, None), expected, strict=True):
                issuer.user_info = info
                assert (await sign_in(ann, issuer)).status == status, (statements, info)


def test_the_claims_of_user_info_are_bound_to_their_token() -> None:
    sealer, claims = Sealer(CLUSTER_KEY), (("groups", ("admins",)),)
    sealed = seal_claims(sealer, "token", claims)
    assert unseal_claims(sealer, "token", sealed) == claims
    for token, given in (("other", sealed), ("token", ""), ("token", "ä")):
        with pytest.raises(Refused, match="only the web console"):
            unseal_claims(sealer, token, given)


async def test_each_request_may_go_to_another_process(issuer) -> None:
    async with cluster_with(issuer, apis=3) as cluster, trio.open_nursery() as nursery:
        config, root = cluster.config, Credentials(ACCESS, SECRET)
        others = [
            build_api_process(config, n, NodeIdentity(config.cluster_id, n), root, CLUSTER_KEY)
            for n in ("api-2", "api-3")
        ]
        for apps in others:
            await nursery.start(apps.meta.run)
        turns = cycle([cluster.apps, *others])
        proxy = SimpleNamespace(operator=lambda *given: next(turns).operator(*given))
        ann = Person(SimpleNamespace(call=cluster.call, apps=proxy))
        assert (await sign_in(ann, issuer)).status == 200
        for _ in range(3):
            assert (await ann.call("GET", "/operator/users")).status == 200
        nursery.cancel_scope.cancel()


async def test_a_response_or_token_for_something_else_is_refused(issuer, monkeypatch) -> None:
    async with cluster_with(issuer) as cluster:
        ann, claims = Person(cluster), issuer.claims
        other = await come_back(ann, issuer)
        for change, text in (
            ({"state": other["state"]}, "another sign-in"),
            ({"code": other["code"]}, "invalid_grant"),  # by PKCE
            ({"iss": "https://other.example"}, "did not come from"),
            ({"attempt": "AAAA"}, "not started on this cluster"),
            ({"attempt": "ä"}, "not started on this cluster"),
        ):
            assert text in failure(await sign_in(ann, issuer, **change))
        for change, text in (
            ({"nonce": "old"}, "nonce"),
            ({"aud": "other"}, "for the client 'files'"),
            ({"aud": ["files", "other"], "azp": "other"}, "for the client 'files'"),
            ({"iss": "https://other.example"}, "another issuer"),
            ({"exp": 1}, "compare the clocks"),
        ):
            issuer.claims = claims | change
            assert text in failure(await sign_in(ann, issuer))
        issuer.claims = claims
        once, late = await come_back(ann, issuer), await come_back(ann, issuer)
        assert (await ann.call("POST", "/issuers/finish", once)).status == 200
        assert "used already" in failure(await ann.call("POST", "/issuers/finish", once))
        refused(await ann.visit("POST", "/console/api/issuers/finish", json.dumps(late).encode()), 403, "AccessDenied")
        monkeypatch.setattr(issuers, "time", SimpleNamespace(time=lambda: time.time() + issuers.SIGN_IN_TIMEOUT_S))
        assert "15 minutes" in failure(await ann.call("POST", "/issuers/finish", late))


@pytest.mark.parametrize("in_form", [True, False])
async def test_a_confidential_client_sends_its_secret_as_the_issuer_wants_it(issuer, tmp_path, in_form) -> None:
    issuer.secret, issuer.secret_in_form = "s:e+c ret", in_form
    async with cluster_with(issuer, client_secret_file=str(tmp_path / "secret")) as cluster:
        ann = Person(cluster)
        assert "cannot read its oidc.client_secret_file: No such file" in failure(await sign_in(ann, issuer))
        (tmp_path / "secret").write_text("wrong")
        assert "(invalid_client); check oidc.client_id" in failure(await sign_in(ann, issuer))
        (tmp_path / "secret").write_text(f"{issuer.secret}\n")
        assert (await sign_in(ann, issuer)).status == 200


async def test_a_misconfigured_issuer_is_named_before_the_browser_leaves(issuer) -> None:
    async with cluster_with(issuer) as cluster:
        ann, right, body = Person(cluster), issuer.discovery, {"issuer": issuer.url, "page": PAGE}
        for change, text in (
            ({"issuer": issuer.url.rstrip("/")}, "belongs to a different issuer"),
            ({"authorization_endpoint": "javascript:alert(1)"}, "authorization_endpoint"),
            ({"end_session_endpoint": "javascript:alert(1)"}, "end_session_endpoint"),
            ({"token_endpoint": ""}, "token_endpoint"),
            ({"issuer": 5}, "Expected `str`"),
        ):
            issuer.discovery = right | change
            assert text in refused(await ann.call("POST", "/issuers/begin", body), 503, "IssuerUnavailable")["message"]
        assert "same [[oidc]]" in failure(await ann.call("POST", "/issuers/begin", body | {"issuer": "https://x"}))
        assert "/console/" in failure(await ann.call("POST", "/issuers/begin", body | {"page": f"{PAGE}x"}))


async def test_a_session_ends_with_its_role_and_with_the_time_that_the_role_allows(issuer, monkeypatch) -> None:
    async with cluster_with(issuer) as cluster:
        ann, root = Person(cluster), await root_of(cluster)
        assert "Max-Age=3600;" in (await sign_in(ann, issuer)).headers["set-cookie"]
        with monkeypatch.context() as later:
            later.setattr(sessions, "time", SimpleNamespace(time=lambda: time.time() + 3600))
            refused(await ann.call("GET", "/rest/buckets"), 401, "Unauthorized")
        await root.done("DetachRolePolicy", RoleName="admins", PolicyArn=f"{BUILT_IN}ClusterAdministrator")
        refused(await ann.call("GET", "/operator/users"), 403, "AccessDenied")
        await root.done("DeleteRole", RoleName="admins")
        assert (await ann.call("GET", "/session")).status == (await ann.call("GET", "/rest/buckets")).status == 401


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"client_id": ""}, "oidc.client_id of 'https://a.example' is missing"),
        ({"client_id": "other"}, "must also be one of oidc.audiences"),
        ({"roles": ()}, "oidc.roles"),
        ({"roles": ("arn:aws:iam::1:role/a",)}, "oidc.roles"),
        ({"issuer": "http://a.example", "jwks_url": "https://a.example/keys"}, "for sign-in it must begin with https"),
    ],
)
def test_an_incomplete_section_is_refused_with_the_key_that_is_wrong(change, text) -> None:
    right = OidcConfig(issuer="https://a.example", audiences=("files",), client_id="files", roles=("admins",))
    assert why_oidc_invalid((right,)) is None
    assert text in why_oidc_invalid((msgspec.structs.replace(right, **change),))


async def test_the_logs_name_the_user_also_of_calls_that_the_console_answers_itself(issuer, monkeypatch) -> None:
    noted = []
    monkeypatch.setattr(AuditLog, "record_request", lambda _log, request, *_rest, **_named: noted.append(request.notes))
    async with cluster_with(issuer) as cluster:
        ann = Person(cluster)
        access_key = (await sign_in(ann, issuer)).json["access_key"]
        noted.clear()
        await ann.call("GET", "/credentials")
        await ann.call("POST", "/links", {"bucket": "default", "key": "k"})
        await ann.call("POST", "/zip", {"bucket": "default", "prefixes": [""]})
        assert [(notes.access_key, "ann@example.com" in notes.user) for notes in noted] == [(access_key, True)] * 3
