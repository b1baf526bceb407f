"""Who a client is: the permissions of keys and temporary credentials, the operator port, and what requests cannot
claim."""

import base64
import json
import socket
from math import inf
from random import Random
from time import perf_counter, thread_time
from typing import Any

import msgspec
import pytest
import trio

from api.core.access.policies.decision import decide
from api.runtime.server.failed_logins import FailedLogins
from cluster.config import S3Config
from tests.api.core.access import requests
from tests.api.protocols.iam.local_iam import LocalIam, Signer
from tests.api.protocols.iam.sdk import document, running_sdk, trust
from tests.api.users import ANN, ANN_SECRET, BOB_SECRET, add_ann_and_bob, operator, users
from tests.api.whole_cluster import ACCESS, KEY, SECRET, WholeCluster, refused, running_cluster
from tests.polling import until
from tests.security.routes import HEALTH_ROUTES, MISSING_ROUTES, OPERATOR_ROUTES, keyed_routes

# ---- permissions


async def limited(iam: LocalIam, kind: str, policy: dict[str, Any]) -> Signer:
    """A user with the policy, or a session with it of a role that may do everything."""
    if kind == "user":
        return await iam.user("ann", json.dumps(policy))
    number = (await iam("GetCallerIdentity")).value("GetCallerIdentityResult", "Account")
    await iam.done("CreateRole", RoleName="admin", AssumeRolePolicyDocument=trust(number))
    await iam.done("PutRolePolicy", RoleName="admin", PolicyName="p", PolicyDocument=document("*"))
    role = {"RoleArn": f"arn:aws:iam::{number}:role/admin", "RoleSessionName": "work"}
    ann = await iam.user("ann", document("sts:AssumeRole"))
    return (await iam.done("AssumeRole", ann, **role, Policy=json.dumps(policy))).signer


@pytest.mark.parametrize("kind", ["user", "session"])
async def test_s14_keys_made_by_limited_credentials_never_exceed_them(kind: str) -> None:
    """With random policies: Ann makes a user with a key, if she may; he then may do nothing that she may not."""
    given = allowed = 0
    for seed in range(25):
        random = Random(seed)
        own, new = (requests.policy(random, "identity", 0.9) for _ in range(2))
        statements = own["Statement"] if isinstance(own["Statement"], list) else [own["Statement"]]
        if random.random() < 0.7:
            new = {"Version": "2012-10-17", "Statement": [random.choice(statements)]}
        manage = {"Effect": "Allow", "Action": "iam:*", "Resource": "*"}
        iam = LocalIam()
        ann = await limited(iam, kind, {"Version": "2012-10-17", "Statement": [*statements, manage]})
        await iam("CreateUser", ann, UserName="new")
        await iam("PutUserPolicy", ann, UserName="new", PolicyName="p", PolicyDocument=json.dumps(new))
        made = await iam("CreateAccessKey", ann, UserName="new")
        if made.code:
            continue
        given += 1
        callers = [await caller(iam, signer) for signer in (made.signer, ann)]
        for _ in range(30):
            request = requests.request(random)
            child, parent = (decide(each, *request).allowed for each in callers)
            allowed += child
            assert parent or not child, (seed, request)
    assert given > 5
    assert allowed > 5


async def caller(iam: LocalIam, signer: Signer) -> Any:
    """What policies decide by for an access key, permanent or temporary."""
    deadline = trio.current_time() + 5
    if signer.token:
        known = await iam.keyring.decrypt_session_token(signer.access_key, signer.token, deadline=deadline)
    else:
        found = await iam.keyring.find(signer.access_key, deadline=deadline)
        assert found is not None
        known = found
    return known.principal.caller


async def test_s15_users_are_made_only_with_the_right_to_and_never_in_the_place_of_root() -> None:
    """There is no import of users: these calls make them."""
    async with running_sdk() as sdk:
        cluster = sdk.cluster
        await add_ann_and_bob(cluster)
        reader = sdk.client("iam", await sdk.user("reader", document("iam:List*", "iam:Get*")))
        creator = sdk.client("iam", await sdk.user("creator", document("iam:CreateUser")))
        await reader.refused("AccessDenied", "create_user", 403, UserName="new")
        await creator.refused("AccessDenied", "create_access_key", 403, UserName="reader")
        await sdk.client("iam").refused("NoSuchEntity", "create_access_key", 404, UserName="root")
        for body, code in (({"id": ACCESS}, "UserExists"), ({"access_key": ACCESS}, "KeyExists")):
            refused(await operator(cluster, "POST", "/users", {"name": "new", **body}), 409, code)
        for name in ("root", ACCESS):
            refused(await operator(cluster, "POST", f"/users/{name}/keys", {}), 404, "NoSuchUser")


# ---- the operator port


async def test_s16_each_route_of_the_operator_port_needs_the_root_key() -> None:
    async with running_sdk() as sdk:
        cluster = sdk.cluster
        await add_ann_and_bob(cluster)
        await operator(cluster, "POST", "/users", {"name": "app", "buckets": ["default"], "rights": ["all"]})
        admin = await sdk.user("admin", document("*"))
        before = await users(cluster)
        keys = {
            "": (None, 401),
            "Ann": (ANN, 403),
            "admin": ({"authorization": f"Bearer {admin['AccessKeyId']}:{admin['SecretAccessKey']}"}, 403),
        }
        routes = OPERATOR_ROUTES + MISSING_ROUTES
        for name, (key, status) in keys.items():
            for method, path in routes:
                answer = await operator(cluster, method, path, {}, key=key)
                assert answer.status == status, (name, method, path)
        assert await users(cluster) == before
        for method, path in MISSING_ROUTES:
            assert (await operator(cluster, method, path)).status in (404, 405)
        assert (await operator(cluster, "GET", "/status")).status == 200
        for method, path in HEALTH_ROUTES:
            assert (await operator(cluster, method, path, key=None)).body == b""
        await until(lambda: len(refusals(cluster)) >= len(keys) * len(routes))
        assert refusals(cluster) == [name for name in keys for _ in routes]


def refusals(cluster: WholeCluster) -> list[str]:
    """The user of each refused request in the audit log."""
    file = cluster.config.path("audit") / f"{cluster.config.api[0].name}.jsonl"
    lines = map(msgspec.json.decode, file.read_bytes().splitlines() if file.exists() else [])
    return [line.get("user", "") for line in lines if line["status"] in (401, 403)]


PAIRS = [f"ANNKEY:{BOB_SECRET}", f"ANNKEY:{SECRET}", "ANNKEY:", f"{ACCESS}:{ANN_SECRET}", f"NOBODY:{ANN_SECRET}"]
"""Known access keys with wrong secrets, and an unknown one."""


async def test_s18_an_unknown_key_and_a_wrong_secret_get_the_same_response_everywhere() -> None:
    headers = [f"Bearer {pair}" for pair in PAIRS]
    headers += [f"Basic {base64.b64encode(pair.encode()).decode()}" for pair in PAIRS]
    async with running_cluster() as cluster:
        await add_ann_and_bob(cluster)
        bodies = set()
        for app, method, path in keyed_routes(cluster):
            for header in headers:
                answer = await cluster.call(method, path, b"{}", key={"authorization": header}, app=app)
                assert answer.status == 401, (method, path, header)
                bodies.add(answer.body.replace(answer.headers["x-request-id"].encode(), b""))
        assert len(bodies) == 1
        assert len(await users(cluster)) == 2


@pytest.mark.parametrize("seconds", [thread_time, pytest.param(perf_counter, marks=pytest.mark.exhaustive)])
async def test_s18_an_unknown_key_and_a_wrong_secret_take_equally_long(seconds) -> None:
    async with running_cluster() as cluster:
        await add_ann_and_bob(cluster)
        durations = {"ANNKEY": inf, "NOBODY": inf, ACCESS: inf}
        for _ in range(50):
            for access_key, least in durations.items():
                key = {"authorization": f"Bearer {access_key}:wrong-secret"}
                began = seconds()
                assert (await operator(cluster, "GET", "/status", key=key)).status == 401
                durations[access_key] = min(least, seconds() - began)  # without the pauses of a busy machine
        assert max(durations.values()) - min(durations.values()) < 0.001


async def test_s18_each_route_counts_failures_by_the_address_of_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    counted: list[str] = []
    monkeypatch.setattr(FailedLogins, "record_failure", lambda _self, client, _now: counted.append(client) or 0)
    signed = {"authorization": "AWS NOBODY:c2lnbmF0dXJl", "date": "Thu, 01 Jan 1970 00:00:00 GMT"}
    async with running_cluster() as cluster:
        routes = [(*route, {"authorization": "Bearer ANNKEY:wrong"}) for route in keyed_routes(cluster)]
        routes.append((cluster.apps.object, "GET", "/", signed))
        for number, (app, method, path, key) in enumerate(routes, 1):
            forged = {"x-forwarded-for": f"203.0.113.{number}"}
            answer = await cluster.call(method, path, None, forged, key=key, app=app)
            assert answer.status in (401, 403)
            assert counted == ["127.0.0.1"] * number, (method, path)
        assert (await cluster.get("/buckets")).status == 200
        assert len(counted) == len(routes)


# ---- what requests cannot claim

CLAIMS = {
    "x-forwarded-for": "203.0.113.7",
    "x-real-ip": "203.0.113.7",
    "forwarded": "for=203.0.113.7;proto=https",
    "x-forwarded-proto": "https",
    **{
        f"{prefix}{name}": "admin"
        for prefix in ("", "aws:", "x-amz-", "s3:")
        for name in ("userid", "username", "principalarn", "principaltype", "versionid", "sourceip")
    },
}
CONDITIONS = [
    {"IpAddress": {"aws:SourceIp": "203.0.113.0/24"}},
    {"Bool": {"aws:SecureTransport": "true"}},
    {"StringEquals": {"aws:userid": "admin"}},
    {"StringEquals": {"aws:username": "admin"}},
    {"StringEquals": {"aws:PrincipalType": "admin"}},
    {"StringLike": {"aws:PrincipalArn": "admin"}},
    {"StringEquals": {"s3:VersionId": "admin"}},
]


async def readers(cluster: WholeCluster, condition: object) -> None:
    """Let everybody read the default bucket under a condition."""
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject*", "Resource": "arn:aws:s3:::default/*"}
    policy = {"Version": "2012-10-17", "Statement": [{**statement, "Condition": condition}]}
    assert (await cluster.call("PUT", "/buckets/default/policy", json.dumps(policy).encode())).status == 204


async def test_s19_headers_do_not_set_what_policies_decide_by() -> None:
    async with running_cluster() as cluster:
        await cluster.put("/objects/k", b"data")
        for condition in CONDITIONS:
            await readers(cluster, condition)
            for path in ("/objects/k", "/default/k"):
                answer = await cluster.call("GET", path, headers=CLAIMS, key=None)
                assert answer.status in (401, 403), (condition, path)
        await readers(cluster, {"IpAddress": {"aws:SourceIp": "127.0.0.1"}})
        assert (await cluster.call("GET", "/default/k", key=None)).body == b"data"
        assert (await cluster.call("GET", "/default/k", headers=CLAIMS, key=None)).status == 403


async def test_s19_only_a_configured_proxy_names_the_client() -> None:
    async with running_cluster(s3=S3Config(trusted_proxies=("127.0.0.1",))) as cluster:
        await cluster.put("/objects/k", b"data")
        await readers(cluster, CONDITIONS[0])
        assert (await cluster.call("GET", "/default/k", headers=CLAIMS, key=None)).body == b"data"


async def test_s30_no_header_stands_for_credentials() -> None:
    names = ("user", "userid", "remote-user", "auth-user", "access-key", "principal", "account", "role", "admin")
    prefixes = ("", "x-", "x-forwarded-", "x-amz-", "x-trilith-")
    claims = {f"{prefix}{name}": ACCESS for prefix in prefixes for name in names}
    async with running_cluster() as cluster:
        await add_ann_and_bob(cluster)
        await cluster.put("/buckets/new")
        for app, method, path in keyed_routes(cluster):
            for key in (None, ANN):
                plain = await cluster.call(method, path, b"{}", key=key, app=app)
                claimed = await cluster.call(method, path, b"{}", claims, key=key, app=app)
                assert (plain.status, plain.headers.get("x-error-code")) == (
                    claimed.status,
                    claimed.headers.get("x-error-code"),
                ), (method, path)


async def test_s30_no_request_makes_the_store_connect_to_what_it_names() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        place = f"127.0.0.1:{listener.getsockname()[1]}"
        url = f"http://{place}/x"
        issuer = base64.urlsafe_b64encode(json.dumps({"iss": url, "sub": "a", "aud": "b", "exp": 1 << 40}).encode())
        token = f"e30.{issuer.decode().rstrip('=')}.e30"
        form = {"content-type": "application/x-www-form-urlencoded"}
        action = "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleSessionName=a"
        assume = f"{action}&RoleArn={url}&WebIdentityToken={token}"
        named = {"host": place, "origin": url, "referer": url, "x-forwarded-host": place}
        async with running_cluster() as cluster:
            for method, path, body, headers in (
                ("GET", "/objects/k", None, {}),
                ("PUT", "/objects/k", url.encode(), {}),
                ("PUT", "/objects/k", b"", {"x-copy-source": url}),
                ("PUT", "/objects/k", b"", {"x-copy-source": f"//{place}/x"}),
                ("PUT", "/buckets/new", json.dumps({"url": url}).encode(), {}),
                ("POST", "/", assume.encode(), form),
            ):
                await cluster.call(method, path, body, {**named, **headers}, key=None if headers is form else KEY)
            for resource in ("notification", "replication", "logging", "website"):
                await cluster.call("PUT", f"/default?{resource}", f"<X><Url>{url}</Url></X>".encode(), named, key=None)
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):  # nobody has connected
            listener.accept()
