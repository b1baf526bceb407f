"""Session tags and source identities: who may set them, what policies see, and what passes to the next session."""

import base64
import json
import math

import pytest

from api.core.access.sessions import Session, open_session
from cluster.sealing import Sealer
from tests.api.protocols.iam.local_iam import ROOT, LocalIam
from tests.api.protocols.iam.sdk import document, trust
from tests.api.protocols.iam.web_tokens import CONFIG, RSA, Provider, token
from tests.http_response import HttpResponse

CLAIM = "https://aws.amazon.com/tags"
SETTING = ["sts:AssumeRole*", "sts:TagSession", "sts:SetSourceIdentity"]


async def with_role(trusted: object = SETTING) -> tuple[LocalIam, dict[str, str]]:
    """A role with the tags Team=role and Site=north, and the parameters that assume it."""
    iam = LocalIam((CONFIG,), Provider(RSA))
    number = (await iam("GetCallerIdentity")).value("GetCallerIdentityResult", "Account")
    provider = f"arn:aws:iam::{number}:oidc-provider/login.example.com/realm"
    policy = trust(action=trusted, Principal={"AWS": number, "Federated": provider})
    await iam.done("CreateRole", RoleName="r", AssumeRolePolicyDocument=policy, **tags(Team="role", Site="north"))
    await iam.done("PutRolePolicy", RoleName="r", PolicyName="p", PolicyDocument=document("sts:*"))
    return iam, {"RoleArn": f"arn:aws:iam::{number}:role/r", "RoleSessionName": "work"}


def tags(**values: str) -> dict[str, str]:
    return {
        f"Tags__member__{number}__{field}": text
        for number, pair in enumerate(values.items(), 1)
        for field, text in zip(("Key", "Value"), pair, strict=True)
    }


async def seen(iam: LocalIam, answer: HttpResponse) -> dict[str, object]:
    """The principal tags and the source identity that policies see in the session."""
    assert answer.status == 200, answer.body
    known = await iam.keyring.decrypt_session_token(answer.signer.access_key, answer.signer.token, deadline=math.inf)
    facts = known.principal.caller.context.items()
    return {key.rpartition("/")[2]: value for key, value in facts if "principaltag" in key or "sourceid" in key}


async def test_transitive_tags_and_the_source_identity_pass_on_and_cannot_be_changed() -> None:
    iam, role = await with_role()
    given = {**tags(team="blue", Step="one"), "TransitiveTagKeys__member__1": "Team", "SourceIdentity": "ann"}
    answer = await iam("AssumeRole", await iam.user("ann", document("sts:*")), **role, **given)
    kept = {"team": "blue", "site": "north", "aws:sourceidentity": "ann"}
    assert await seen(iam, answer) == kept | {"step": "one"}
    assert answer.value("AssumeRoleResult", "SourceIdentity") == "ann"
    for _ in range(2):
        answer = await iam("AssumeRole", answer.signer, **role)
        assert await seen(iam, answer) == kept
    for change in (tags(TEAM="red"), {"SourceIdentity": "ben"}):
        assert (await iam("AssumeRole", answer.signer, **role, **change)).code == "ValidationError"


@pytest.mark.parametrize(
    "claims",
    [
        {CLAIM: {"principal_tags": {"Team": ["blue"]}, "transitive_tag_keys": ["Team"]}},
        {f"{CLAIM}/principal_tags/Team": "blue", f"{CLAIM}/transitive_tag_keys": ["Team"]},
    ],
)
async def test_a_token_has_tags_in_either_format(claims: dict) -> None:
    iam, role = await with_role()
    answer = await iam("AssumeRoleWithWebIdentity", None, WebIdentityToken=token(**claims), **role)
    for each in (answer, await iam("AssumeRole", answer.signer, **role)):
        assert await seen(iam, each) == {"team": "blue", "site": "north"}


@pytest.mark.parametrize("value", ["x", {"principal_tags": {"a": ["1", "2"]}}, {"transitive_tag_keys": ["a"]}])
async def test_a_token_with_malformed_tags_is_refused(value: object) -> None:
    iam, role = await with_role()
    answer = await iam("AssumeRoleWithWebIdentity", None, WebIdentityToken=token(**{CLAIM: value}), **role)
    assert answer.code == "InvalidIdentityToken"


async def test_setting_them_needs_actions_of_their_own() -> None:
    iam, role = await with_role("sts:AssumeRole*")
    ann = await iam.user("ann", document("sts:AssumeRole", "sts:GetFederationToken"))
    tagged = token(**{f"{CLAIM}/principal_tags/a": "1"})
    for action, by, given, needed in (
        ("AssumeRole", ann, role | tags(a="1"), b"sts:TagSession"),
        ("AssumeRole", ann, role | {"SourceIdentity": "ann"}, b"sts:SetSourceIdentity"),
        ("AssumeRoleWithWebIdentity", None, role | {"WebIdentityToken": tagged}, b"sts:TagSession"),
        ("GetFederationToken", ann, {"Name": "guest", **tags(a="1")}, b"sts:TagSession"),
    ):
        answer = await iam(action, by, **given)
        assert (answer.code, needed in answer.body) == ("AccessDenied", True), action
    assert await seen(iam, await iam("GetFederationToken", Name="guest", **tags(a="1"))) == {"a": "1"}


async def test_tags_are_limited() -> None:
    iam, role = await with_role()
    for values, code in (
        ({f"k{number}": "" for number in range(51)}, "ValidationError"),
        ({"k": "v" * 257}, "ValidationError"),
        ({f"k{number}": "v" * 256 for number in range(16)}, "PackedPolicyTooLarge"),
    ):
        assert (await iam("AssumeRole", ROOT, **role, **tags(**values))).code == code


def test_an_old_token_without_the_later_fields_is_understood() -> None:
    fields = ["secret", 1, 9, "", "", "AROA1", "work", [], "arn:aws:iam::1:oidc-provider/a.b"]
    sealer = Sealer(bytes(32))
    older = base64.b64encode(sealer.seal(json.dumps(fields), "session ASIA1")).decode()
    session = open_session(sealer, "ASIA1", older, 2)
    assert session == Session("secret", 1, 9, role_id="AROA1", name="work", provider=fields[-1])
