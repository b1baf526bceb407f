"""Issuers that give policies without a role, as MinIO's variables describe them."""

import math
import time
from contextlib import asynccontextmanager
from datetime import datetime
from urllib.parse import parse_qs, urlencode
from xml.etree import ElementTree as ET

import msgspec
import pytest

from api.operator.minio.config.settings import settings_from_variables
from api.operator.minio.config.variables import MinioVariables
from cluster.config import S3Config
from cluster.errors import Refused
from cluster.oidc import OidcConfig, why_oidc_invalid
from metaraft.protocol.iam.queries import GetIdentity
from tests.api.operator.administrators import Person, policy, root_of, statement
from tests.api.operator.console.issuer_sign_in import PAGE, sign_in
from tests.api.operator.minio.admin.client import Admin
from tests.api.protocols.iam.issuer import running_issuer, token_of
from tests.api.protocols.s3.signed_client import Client
from tests.api.users import operator
from tests.api.whole_cluster import ACCESS, SECRET, refused, running_cluster


@pytest.fixture
def issuer():
    with running_issuer() as server:
        yield server


def sections(url, **given):
    url += ".well-known/openid-configuration"
    usual = {"CONFIG_URL": url, "CLIENT_ID": "files"}
    usual |= {"CONFIG_URL_CI": url, "CLIENT_ID_CI": "ci", "ROLE_POLICY_CI": "readonly"}
    variables = MinioVariables({f"MINIO_IDENTITY_OPENID_{name}": value for name, value in (usual | given).items()})
    return msgspec.convert(settings_from_variables(variables)["oidc"], tuple[OidcConfig, ...])


@asynccontextmanager
async def cluster_for(issuer, **given):
    async with running_cluster(chunkds=1, oidc=sections(issuer.url, **given), s3=S3Config(like_minio=True)) as cluster:
        await Client(cluster, ACCESS, SECRET)("PUT", "/default")
        await cluster.put("/objects/k", b"x")
        yield cluster


async def assume(cluster, token, **more):
    """A client, or the code of the error."""
    form = urlencode({"Action": "AssumeRoleWithWebIdentity", "Version": "2011-06-15", "WebIdentityToken": token} | more)
    found = ET.fromstring((await cluster.call("POST", f"/?{form}", key=None)).body)
    if code := found.findtext(".//{*}Code"):
        return code
    made = Client(
        cluster, *(found.findtext(".//{*}" + one) for one in ("AccessKeyId", "SecretAccessKey", "SessionToken"))
    )
    lasts_s = datetime.fromisoformat(found.findtext(".//{*}Expiration")).timestamp() - time.time()
    assert lasts_s == pytest.approx(min(more.get("DurationSeconds", 3600), 12 * 3600), abs=600)
    return made


async def permissions(client, key="k"):
    if isinstance(client, str):
        return client
    return " ".join([way for way in ("GET", "PUT") if (await client(way, f"/default/{key}")).status == 200])


async def test_a_token_gives_the_known_policies_of_its_claim_or_of_its_client(issuer):
    role = {"RoleArn": "arn:minio:iam:::role/Wk_gg1nH-XOA5AjHF-9CyGk5zYY"}  # as MinIO prints it for this client
    reading, all_ = policy(statement("Allow", "s3:GetObject", Resource="arn:aws:s3:::*")), {"policy": "readwrite"}
    async with cluster_for(issuer) as cluster:
        for claims, more, expected in (
            ({"policy": "writeonly, diagnostics"}, {}, "PUT"),
            ({"policy": ["other", "readonly,writeonly"]}, {"DurationSeconds": 604_800}, "GET PUT"),
            ({"policy": ["*", "read*", "ReadWrite", "AmazonS3FullAccess"]}, {}, "AccessDenied"),
            ({}, {}, "AccessDenied"),
            (all_, {"Policy": reading, "RoleArn": "arn:aws:iam::123456789012:role/any"}, "GET"),
            (all_ | {"aud": "ci"}, role, "GET"),
            (all_, role, "InvalidIdentityToken"),
            (all_ | {"aud": "other"}, {}, "InvalidIdentityToken"),
            (all_ | {"exp": 1}, {}, "ExpiredTokenException"),
            (all_ | {"iss": "https://public.example/staff/"}, {}, "GET PUT"),
            (all_ | {"iss": issuer.url.replace("staff", "guests")}, {}, "InvalidIdentityToken"),
        ):
            assert await permissions(await assume(cluster, token_of(issuer.url, **claims), **more)) == expected, claims
        good = token_of(issuer.url, **all_)
        assert (
            await permissions(await assume(cluster, "", Action="AssumeRoleWithClientGrants", Token=good)) == "GET PUT"
        )
        unsigned = f"{good.rpartition('.')[0]}.{token_of(issuer.url).rpartition('.')[2]}"
        assert await assume(cluster, unsigned) == "InvalidIdentityToken"


async def test_claims_are_text_in_policies_and_no_deny_misses_one(issuer):
    own = statement("Allow", "s3:PutObject", Resource="arn:aws:s3:::default/${jwt:preferred_username}/*")
    no_guests = statement("Deny", "s3:*", Condition={"ForAnyValue:StringEquals": {"jwt:groups": "guests"}})
    async with cluster_for(issuer, CLAIM_NAME="groups") as cluster:
        root = await root_of(cluster)
        arn = (await root.done("CreatePolicy", PolicyName="home", PolicyDocument=policy(own)))["Policy"]["Arn"]
        many = ["guests", *(f"team-{number}" for number in range(400))]
        clients = [
            await assume(cluster, token_of(issuer.url, preferred_username=name, groups=["home", *groups]))
            for name, groups in (("*", []), ("ann", []), ("ann", ["guests"]), ("ann", many))
        ]
        assert [await permissions(one, "ann/k") for one in clients] == ["", "PUT", "PUT", "PUT"]
        await root.done(
            "CreatePolicyVersion", PolicyArn=arn, PolicyDocument=policy(own, no_guests), SetAsDefault="true"
        )
        assert [await permissions(one, "ann/k") for one in clients] == ["", "PUT", "", ""]


async def test_the_console_signs_in_at_minios_address_with_claims_of_user_info(issuer):
    issuer.secret, issuer.discovery["scopes_supported"] = "hush", ["openid", "minio"]
    async with cluster_for(issuer, CLIENT_SECRET="hush", CLAIM_USERINFO="on", DISPLAY_NAME="Staff") as cluster:
        ann = Person(cluster)
        first, second = (await ann.call("GET", "/issuers")).json["issuers"]
        assert (first["label"], first["issuer"] != second["issuer"]) == ("Staff", True)
        asked = parse_qs(
            (await ann.call("POST", "/issuers/begin", {"issuer": first["issuer"], "page": PAGE})).json["url"]
        )
        assert asked["redirect_uri"] + asked["scope"] == ["https://console.example/oauth_callback", "openid minio"]
        back = await cluster.call("GET", "/oauth_callback?code=a%2Fb&state=c", key=None, app=cluster.apps.operator)
        assert back.headers["location"] == "console/?code=a%2Fb&state=c"
        for info, status, code in ((None, 503, "IssuerUnavailable"), ({"sub": "ann"}, 403, "AccessDenied")):
            issuer.user_info = info
            refused(await sign_in(ann, issuer, first["issuer"]), status, code)
        issuer.user_info = {"sub": "ann", "policy": "readonly"}
        assert (await sign_in(ann, issuer, first["issuer"])).json["issuer"] == issuer.url
        assert await permissions(Client(cluster, *(await ann.call("GET", "/credentials")).json.values())) == "GET"
        assert await permissions(await assume(cluster, token_of(issuer.url), WebIdentityAccessToken="access")) == "GET"


async def test_an_access_key_has_the_permissions_of_the_last_sign_in_until_its_user_is_removed(issuer, monkeypatch):
    monkeypatch.setattr("api.operator.minio.admin.encryption.encrypt", lambda _, data: data)
    issuer.claims["policy"] = "readwrite"
    async with cluster_for(issuer) as cluster:
        await sign_in(ann := Person(cluster), issuer, issuer.url.rstrip("/"))
        await ann.done("ListAccessKeys")
        made = (await ann.done("CreateAccessKey"))["AccessKey"]
        assert await permissions(key := Client(cluster, made["AccessKeyId"], made["SecretAccessKey"])) == "GET PUT"
        for claim, left in (({"policy": "staff"}, ""), ({"policy": "readwrite"}, "GET PUT"), ({}, "")):
            await assume(cluster, token_of(issuer.url, **claim))
            assert await permissions(key) == left
        await assume(cluster, token_of(issuer.url, policy="readonly"))
        assert await permissions(key) == "GET"
        [listed] = (await Admin(cluster)("GET idp/openid/list-access-keys-bulk", users="ann"))[0]["users"]
        await cluster.call("DELETE", f"/users/{listed['minioAccessKey']}", app=cluster.apps.operator)
        assert await permissions(key) == ""


async def test_an_access_key_ends_with_its_sign_in_unless_root_extends_it(issuer):
    async def expiry():
        found = await cluster.apps.meta.read(GetIdentity(made["AccessKeyId"]), deadline=math.inf)
        return found.key.expires_ms / 1000

    issuer.claims["policy"] = "readwrite"
    async with cluster_for(issuer) as cluster:
        await sign_in(ann := Person(cluster), issuer, issuer.url.rstrip("/"))
        made = (await ann.done("CreateAccessKey"))["AccessKey"]
        assert time.time() < await expiry() <= time.time() + 12 * 3600
        await operator(cluster, "PUT", f"/keys/{made['AccessKeyId']}", {"expires": None})
        assert await expiry() == 0


def test_settings_that_leave_the_permissions_in_doubt_are_refused():
    url = "http://login_1:8080/"
    assert why_oidc_invalid(found := sections(url, CLIENT_SECRET="hush")) is None
    assert "hush" not in repr(found)
    assert len(sections(url, ENABLE_CI="off")) == 1
    assert "the same audience" in why_oidc_invalid(sections(url, CLIENT_ID_CI="files"))
    with pytest.raises(Refused, match="exclude each other"):
        sections(url, CLAIM_NAME_CI="groups")
