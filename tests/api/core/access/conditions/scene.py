"""A cluster with everything that the requests name, and three callers whose policy can be replaced.

`user` is the IAM user ann. `session` is the role `web`, assumed with a token. `federated` is a federated user of ann.
Every resource has the tag Team=blue, and the user and role `target` have a permissions boundary.
"""

import base64
import hashlib
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from urllib.parse import parse_qsl, urlencode

import trio

from api.runtime.server.exchanges import TLS_VERSION
from cluster.oidc import OidcConfig
from metaraft.protocol.queries.chunks import GetSpace
from tests.api.core.access.conditions.requests import BOUNDARY_ARN, POLICY_ARN, Ask
from tests.api.protocols.iam.issuer import running_issuer, token_of
from tests.api.protocols.iam.sdk import document
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.signed_client import HOST, Client
from tests.api.whole_cluster import ACCESS, SECRET, WholeCluster, running_cluster
from tests.http_response import HttpResponse
from tests.polling import TIMEOUT_S

CLAIMS = {
    "aud": "gateway",
    "azp": "files",
    "email": "ann@example.com",
    "amr": ["pwd", "otp"],
    "groups": ["staff"],
    "https://aws.amazon.com/tags": {"principal_tags": {"Project": ["moon"]}, "transitive_tag_keys": []},
    "https://aws.amazon.com/source_identity": "ann@example.com",
}
_TEAM = {"Tags.member.1.Key": "Team", "Tags.member.1.Value": "blue"}
_TAGGING = "<Tagging><TagSet><Tag><Key>Team</Key><Value>blue</Value></Tag></TagSet></Tagging>"


class Scene:
    """`words` are the values of the placeholders in requests and conditions."""

    def __init__(self, cluster: WholeCluster) -> None:
        self.cluster = cluster
        self.words = {"UPLOAD": "none", "OTHER": "none"}
        self.keys: dict[str, tuple[str, str, str]] = {"root": (ACCESS, SECRET, "")}

    def filled(self, text: str) -> str:
        for word, value in self.words.items():
            text = text.replace(word if word.isupper() else f"{{{word}}}", value)
        return text

    async def send(self, ask: Ask, caller: str = "root", *, presigned: bool = False) -> HttpResponse:
        """Send a request over TLS 1.3."""
        client = Client(self.cluster, *self.keys[caller], service=ask.service)
        target, body = self.filled(ask.target), self.filled(ask.body).encode()
        headers = {name: self.filled(value) for name, value in ask.headers.items()}
        if ask.service != "s3":
            body = urlencode({name: self.filled(value) for name, value in ask.parameters.items()}).encode()
            headers["content-type"] = "application/x-www-form-urlencoded"
        if ask.name == "DeleteObjects":
            if "if-match" in headers:  # each object has its own
                body = body.replace(b"</Key>", f"</Key><ETag>{headers.pop('if-match')}</ETag>".encode())
            del headers["content-md5"]  # a link could not carry it
            headers["x-amz-checksum-sha256"] = base64.b64encode(hashlib.sha256(body).digest()).decode()
        if ask.name == "PostObject":
            body = _form(client, {name: headers.pop(name) for name in [*headers] if name.startswith("x-amz-")})
        elif presigned:
            path, _, query = target.partition("?")
            given = dict(parse_qsl(query, keep_blank_values=True))
            given |= {name: value for name, value in headers.items() if name.startswith("x-amz-")}
            headers = {name: value for name, value in headers.items() if name not in given}
            target = client.presign(ask.method, path, given)
        else:
            headers = client.sign(ask.method, target, hashlib.sha256(body).hexdigest(), headers, HOST).headers
        return await self.cluster.call(ask.method, target, body, headers, key=None, app=self._over_tls)

    async def _over_tls(self, scope, receive, send) -> None:
        await self.cluster.apps.object(scope | {"scheme": "https", "extensions": {TLS_VERSION: "1.3"}}, receive, send)

    async def call(self, action: str, caller: str = "root", **given: str) -> HttpResponse:
        """A call of IAM or STS that must succeed."""
        of_sts = action.startswith(("Assume", "GetCaller", "GetFederation"))
        service, version = ("sts", "2011-06-15") if of_sts else ("iam", "2010-05-08")
        answer = await self.send(
            Ask(action, service, parameters={"Action": action, "Version": version, **given}), caller
        )
        assert answer.status == 200, answer.body
        return answer

    async def deny(self, caller: str, ask: Ask, statement: dict[str, object] | None) -> None:
        """Let the caller do everything, except what the statement denies. A token has only the trust policy."""
        denied = [] if statement is None else [{"Effect": "Deny", **statement}]
        if ask.name == "AssumeRoleWithWebIdentity":
            trusted = _trust(*({"Principal": _FEDERATED, **each} for each in denied))
            await self.call("UpdateAssumeRolePolicy", RoleName="target", PolicyDocument=trusted)
            return
        policy = _policy({"Effect": "Allow", "Action": "*", "Resource": "*"}, *({"Resource": "*"} | x for x in denied))
        action, name = ("PutRolePolicy", {"RoleName": "web"}) if caller == "session" else ("PutUserPolicy", _ANN)
        await self.call(action, PolicyName="own", PolicyDocument=policy, **name)
        if ask.service == "s3":  # a request that fails before its first read is decided by the cached rules
            await self.cluster.apps.meta.read(GetSpace(), deadline=trio.current_time() + TIMEOUT_S)

    async def _create(self, issuer: str) -> None:
        account = (await self.call("GetCallerIdentity")).value("GetCallerIdentityResult", "Account")
        self.words |= {"account": account, "provider": issuer.partition("://")[2]}
        for bucket in ("/bucket", "/spare"):
            await self._put(bucket)
            await self._put(f"{bucket}?tagging", _TAGGING, {"content-md5": md5(_TAGGING.encode())})
        for key in ("key", "new"):
            await self._put(f"/bucket/{key}", "x", {"x-amz-tagging": "Team=blue"})
        for name in ("managed", "boundary"):
            await self.call("CreatePolicy", PolicyName=name, Path="/team/", PolicyDocument=document("*"), **_TEAM)
        bounded = {"PermissionsBoundary": BOUNDARY_ARN, **_TEAM}
        await self.call("CreateUser", UserName="target", **bounded)
        await self.call("AttachUserPolicy", UserName="target", PolicyArn=POLICY_ARN)
        await self.call("CreateRole", RoleName="target", AssumeRolePolicyDocument=_trust(), **bounded)
        await self.call("CreateGroup", GroupName="target")
        await self.call("CreateInstanceProfile", InstanceProfileName="target", **_TEAM)
        self.words["target_key"] = (await self.call("CreateAccessKey", UserName="target")).signer.access_key
        await self._create_callers(issuer)

    async def _create_callers(self, issuer: str) -> None:
        ann = await self.call("CreateUser", **_ANN, **_TEAM)
        await self.call("PutUserPolicy", PolicyName="own", PolicyDocument=document("*"), **_ANN)
        self._keep("user", await self.call("CreateAccessKey", **_ANN))
        self._keep("federated", await self.call("GetFederationToken", "user", Name="guest", Policy=document("*")))
        web = await self.call("CreateRole", RoleName="web", AssumeRolePolicyDocument=_trust(), **_TEAM)
        given = {"RoleArn": "arn:aws:iam::{account}:role/web", "RoleSessionName": "work"}
        token = token_of(issuer, **CLAIMS)
        self._keep("session", await self.call("AssumeRoleWithWebIdentity", WebIdentityToken=token, **given))
        transitive = {"principal_tags": {"Project": ["moon"]}, "transitive_tag_keys": ["Project"]}
        self.words |= {
            "token": token_of(issuer, **CLAIMS | {"https://aws.amazon.com/tags": transitive}),
            "user_id": ann.value("CreateUserResult", "User", "UserId"),
            "role_id": web.value("CreateRoleResult", "Role", "RoleId"),
        }

    def _keep(self, caller: str, answer: HttpResponse) -> None:
        signer = answer.signer
        self.keys[caller] = (signer.access_key, signer.secret_key, signer.token or "")

    async def _put(self, target: str, body: str = "", headers: dict[str, str] | None = None) -> None:
        answer = await self.send(replace(Ask("", "s3", "PUT", target, body), headers=headers or {}))
        assert answer.status in (200, 204), answer.body


_ANN = {"UserName": "ann"}
_FEDERATED = {"Federated": "arn:aws:iam::{account}:oidc-provider/{provider}"}


def _policy(*statements: dict[str, object]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def _trust(*more: dict[str, object]) -> str:
    actions = ["sts:AssumeRole*", "sts:TagSession", "sts:SetSourceIdentity"]
    return _policy({"Effect": "Allow", "Principal": {"AWS": "{account}", **_FEDERATED}, "Action": actions}, *more)


def _form(client: Client, headers: dict[str, str]) -> bytes:
    """A form with the fields that stand for these headers."""
    fields = {"key": "new", **{"acl" if name == "x-amz-acl" else name: value for name, value in headers.items()}}
    if tag := fields.pop("x-amz-tagging", ""):
        key, _, value = tag.partition("=")
        fields["tagging"] = _TAGGING.replace("Team", key).replace("blue", value)
    if client.token:
        fields["x-amz-security-token"] = client.token
    signed = browser_forms.signed("bucket", fields, access_key=client.access, secret_key=client.secret)
    return browser_forms.body(signed, b"x")


@asynccontextmanager
async def running_scene() -> AsyncIterator[Scene]:
    with running_issuer() as issuer:
        async with running_cluster(oidc=(OidcConfig(issuer=issuer.url, audiences=("files",)),)) as cluster:
            scene = Scene(cluster)
            await scene._create(issuer.url)
            yield scene
