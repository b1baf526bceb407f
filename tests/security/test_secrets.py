"""Where secrets come from, and where they must not appear."""

import base64
import os
import shutil
import sys
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import msgspec
import pytest
import structlog
import trio

from api import __main__ as api_process
from cluster.config import FILE_NAME, ApiConfig, dump
from cluster.errors import Corrupt, Refused
from cluster.exit_codes import RoleExit
from cluster.identity import make_ca, make_cluster_key, make_node_certificate, make_root_key_file
from cluster.local.create import ClusterOptions, initialize_cluster
from cluster.sealing import Sealer
from metaraft.protocol.queries.users import AccessKeyFound, GetAccessKey
from tests.api.protocols.iam.sdk import ROOT, Sdk, document, running_sdk
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.signed_client import Client
from tests.api.users import (
    ANN,
    ANN_SECRET,
    BAD_USERS,
    BOB_SECRET,
    add,
    add_ann_and_bob,
    operator,
    users,
)
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, KEY, SECRET, WholeCluster, running_cluster
from tests.chunkd.daemon import make_config
from tests.polling import until
from tests.security.folder_content import content
from tests.security.routes import HEALTH_ROUTES, keyed_routes
from tests.seeded import random_bytes

# ---- keys of an installation


def secrets_of(folder: Path) -> set[bytes]:
    """All keys in a cluster's folder."""
    credentials = msgspec.json.decode((folder / "credentials.json").read_bytes())
    keys = {file.read_bytes() for file in (folder / "tls").glob("*.key")}
    return {*(value.encode() for value in credentials.values()), (folder / "cluster.key").read_bytes(), *keys}


def test_s01_installations_share_no_key_and_none_depends_on_the_root_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The third one was given the root key of the first."""
    monkeypatch.setattr(sys, "executable", "/bin/false")  # keys are created before any role runs
    folders = [tmp_path / name for name in ("one", "two", "three")]
    for folder in folders:
        if folder.name == "three":
            folder.mkdir()
            shutil.copy(tmp_path / "one" / "credentials.json", folder)
        with pytest.raises(Refused) as refused:
            initialize_cluster(folder, ClusterOptions(members=1, chunkds=1, transport="tcp"))
        assert refused.value.code == "PrepareFailed"
    one, two, three = map(secrets_of, folders)
    assert len(one) == len(two) == len(three) == 3 + 5  # of the CA, and of a node of each kind
    assert not one & two
    root = set(msgspec.json.decode((tmp_path / "one" / "credentials.json").read_bytes()).values())
    assert one & three == {value.encode() for value in root}


@pytest.mark.parametrize(
    ("missing", "code"), [("credentials.json", "NoKeys"), ("cluster.key", "NoClusterKey"), ("tls/api-1.key", "BadKeys")]
)
def test_s01_an_api_process_does_not_start_without_its_keys(
    tmp_path: Path, missing: str, code: str, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    made = make_config(tmp_path)
    member = msgspec.structs.replace(made.member[0], listen="tcp:127.0.0.1:1")
    api = ApiConfig(name="api-1", object_listen="127.0.0.1:0", operator_listen="127.0.0.1:0")
    (tmp_path / FILE_NAME).write_text(dump(msgspec.structs.replace(made, member=(member,), api=(api,))))
    make_root_key_file(tmp_path / "credentials.json")
    make_cluster_key(tmp_path / "cluster.key")
    make_ca(tmp_path / "tls", made.cluster_id)
    make_node_certificate(tmp_path / "tls", "api-1")
    (tmp_path / missing).unlink()
    monkeypatch.setattr(sys, "argv", ["api", "--config", str(tmp_path / FILE_NAME), "--node", "api-1"])
    monkeypatch.setattr(api_process, "run_role", trio.lowlevel.checkpoint)
    monkeypatch.setattr(api_process, "tune_memory_management", lambda: None)
    log = structlog.get_config()
    try:
        assert api_process.main() == RoleExit.CONFIG
    finally:
        structlog.configure(**log)
        structlog.contextvars.clear_contextvars()
    assert f'"code": "{code}"' in capfd.readouterr().err


# ---- responses

S3_ROUTES = [
    ("GET", "/"),
    ("GET", "/default"),
    ("GET", "/default?policy"),
    ("GET", "/default/k"),
    ("PUT", "/default/k"),
    ("POST", "/default?delete"),
    ("POST", "/default/k?uploads"),
    ("GET", "/minio/admin/v3/info"),
    ("GET", "/?Action=ListUsers&Version=2010-05-08"),
    ("GET", "/?Action=ListAccessKeys&Version=2010-05-08&UserName=ann"),
    ("GET", "/?Action=GetCallerIdentity&Version=2011-06-15"),
]


async def test_s06_no_route_without_a_key_shows_a_secret_or_an_environment_value() -> None:
    hidden = [SECRET, ACCESS, ANN_SECRET, "ANNKEY", CLUSTER_KEY.hex(), base64.b64encode(CLUSTER_KEY).decode()]
    hidden += [value for value in os.environ.values() if len(value) > 8]
    async with running_cluster() as cluster:
        await add_ann_and_bob(cluster)
        routes = [*keyed_routes(cluster), *((cluster.apps.object, *route) for route in S3_ROUTES)]
        health = [(app, *route) for app in (cluster.apps.object, cluster.apps.operator) for route in HEALTH_ROUTES]
        for app, method, path in [*routes, *health]:
            answer = await cluster.call(method, path, b"{}", key=None, app=app)
            text = answer.body.decode() + str(answer.headers)
            assert not [value for value in hidden if value in text], (method, path)
            if (app, method, path) in health:
                assert (answer.status, answer.body) == (200, b"")
            else:
                assert answer.status in (400, 401, 403) or b"<Code>NoSuchBucket<" in answer.body, (method, path)
        assert len(await users(cluster)) == 2
        assert (await cluster.get("/objects")).json["objects"] == []


async def test_s15_neither_listings_nor_the_database_of_users_have_a_secret() -> None:
    """There is no export of users: these are the ways to read them all."""
    async with running_sdk(members=1) as sdk:
        cluster = sdk.cluster
        await add_ann_and_bob(cluster)
        eve = await sdk.user("eve", document("s3:*"))
        found = await cluster.apps.meta.read(GetAccessKey("ANNKEY"), deadline=float("inf"))
        assert isinstance(found, AccessKeyFound)
        assert Sealer(CLUSTER_KEY).unseal(found.key.sealed_secret, "ANNKEY") == ANN_SECRET
        with pytest.raises(Corrupt):
            Sealer(random_bytes(32)).unseal(found.key.sealed_secret, "ANNKEY")
        listed = (await operator(cluster, "GET", "/users?details=true")).body
        listed += str(await sdk.client("iam").list_access_keys(UserName="eve")).encode()
        for text in (listed, content(cluster.config.path("."))):
            assert b"ANNKEY" in text
            assert eve["AccessKeyId"].encode() in text
            for secret in (ANN_SECRET, BOB_SECRET, eve["SecretAccessKey"], SECRET):
                assert secret.encode() not in text


# ---- logs


async def use_rest(cluster: WholeCluster) -> list[str]:
    """Requests with all kinds of keys on all routes of the REST API and the operator port; returns the secrets."""
    made = await add(cluster, "eve")
    given = (await operator(cluster, "POST", "/users/eve/keys", {})).json["secret_key"]
    for key in (KEY, ANN, None, {"authorization": f"Bearer ANNKEY:{BOB_SECRET}"}):
        for app, method, path in keyed_routes(cluster):
            if method != "DELETE":
                await cluster.call(method, path, b"{}", key=key, app=app)
    for body, _, _ in BAD_USERS:
        await operator(cluster, "POST", "/users", body)
    return [made["secret_key"], given, "hidden", "the-new-secret"]


async def use_s3(cluster: WholeCluster, keys: dict[str, str]) -> list[str]:
    """Requests signed in all ways, rightly and wrongly; returns the signatures."""
    client, found = Client(cluster, keys["AccessKeyId"], keys["SecretAccessKey"]), list[str]()
    for method, path in (("PUT", "/default/k"), ("GET", "/default/k"), ("GET", "/default/none")):
        signed = client.sign(method, path, "UNSIGNED-PAYLOAD", {}, "test")
        found.append(signed.seed)
        await cluster.call(method, path, None, signed.headers, key=None)
        wrong = signed.headers["authorization"].replace(signed.seed, "0" * 64)
        assert (
            await cluster.call(method, path, None, signed.headers | {"authorization": wrong}, key=None)
        ).status == 403
        url = client.presign(method, path)
        (signature,) = parse_qs(urlsplit(url).query)["X-Amz-Signature"]
        found.append(signature)
        await cluster.call(method, url, key=None)
        assert (await cluster.call(method, url.replace(signature, "0" * 64), key=None)).status == 403
    form = browser_forms.signed("default", {"key": "f"})
    found.append(form["x-amz-signature"])
    for fields in (form, form | {"x-amz-signature": "0" * 64}):
        sent = browser_forms.body(fields, b"data")
        await cluster.call("POST", "/default", sent, {"content-type": browser_forms.CONTENT_TYPE}, key=None)
    return found


async def use_sts(sdk: Sdk) -> list[str]:
    """Requests with temporary credentials, valid and invalid; returns their secrets."""
    key = await sdk.user("carl", document("s3:*"))
    made: dict[str, Any] = (await sdk.client("sts", key).get_session_token())["Credentials"]
    await sdk.client("s3", made).put_object(Bucket="default", Key="k", Body=b"1")
    wrong = {**made, "SecretAccessKey": "wrong"}
    await sdk.client("s3", wrong).refused("SignatureDoesNotMatch", "get_object", 403, Bucket="default", Key="k")
    return [key["SecretAccessKey"], made["SecretAccessKey"], made["SessionToken"]]


async def test_s27_no_secret_token_or_signature_reaches_a_log_at_any_level(
    capfd: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    """Without a configuration all levels are logged."""
    caplog.set_level("DEBUG", "api")
    caplog.set_level("DEBUG", "hypercorn")
    async with running_sdk(members=1) as sdk:
        cluster = sdk.cluster
        await add_ann_and_bob(cluster)
        hidden = [SECRET, ANN_SECRET, BOB_SECRET, CLUSTER_KEY.hex()]
        hidden += [*await use_rest(cluster), *await use_s3(cluster, ROOT), *await use_sts(sdk)]
        await operator(cluster, "DELETE", "/users/ann")
        folder = cluster.config.path("audit")
        await until(lambda: b'"method":"DELETE"' in content(folder))
        audit = content(folder).decode()
    said = capfd.readouterr()
    text = said.out + said.err + caplog.text
    assert '"/users"' in text
    assert "ANNKEY" in audit
    assert not [value for value in hidden if value in text + audit]
