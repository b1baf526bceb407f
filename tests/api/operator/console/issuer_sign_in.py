"""Signing in to the console through an OpenID Connect issuer."""

import json
from contextlib import asynccontextmanager

from cluster.oidc import OidcConfig
from tests.api.operator.administrators import BUILT_IN, root_of
from tests.api.whole_cluster import running_cluster

PAGE = "https://console.example/console/"


@asynccontextmanager
async def cluster_with(issuer, apis=1, **more):
    """A cluster whose roles `admins` and `staff` trust the groups of those names. The role `gone` is missing."""
    roles = ("gone", "admins", "staff")
    config = OidcConfig(issuer=issuer.url, audiences=("files", "other"), client_id="files", roles=roles, **more)
    async with running_cluster(chunkds=1, oidc=(config,), apis=apis) as cluster:
        root, provider = await root_of(cluster), issuer.url.removeprefix("http://")
        account = (await root.call("GET", "/session")).json["arn"].split(":")[4]
        for name, attached in (("admins", "ClusterAdministrator"), ("staff", "AmazonS3ReadOnlyAccess")):
            trust = {
                "Effect": "Allow",
                "Principal": {"Federated": f"arn:aws:iam::{account}:oidc-provider/{provider}"},
                "Action": "sts:AssumeRoleWithWebIdentity",
                "Condition": {"ForAnyValue:StringEquals": {f"{provider}:groups": name}},
            }
            await root.done("CreateRole", RoleName=name, AssumeRolePolicyDocument=json.dumps({"Statement": trust}))
            await root.done("AttachRolePolicy", RoleName=name, PolicyArn=BUILT_IN + attached)
        yield cluster


async def come_back(person, issuer, name=""):
    """What the page sends after the visit to the issuer."""
    begun = await person.call("POST", "/issuers/begin", {"issuer": name or issuer.url, "page": PAGE})
    assert begun.status == 200, begun.body
    return {"attempt": begun.json["attempt"], **issuer.authorize(begun.json["url"])}


async def sign_in(person, issuer, name="", **changes):
    answer = await person.call("POST", "/issuers/finish", await come_back(person, issuer, name) | changes)
    person.cookie = answer.headers.get("set-cookie", "").partition(";")[0]
    return answer
