"""Sessions of the console: who gets one, what it is bound to, and when it ends."""

import pytest

from api.core.access.sessions import Session, seal_session
from cluster.identity import Credentials
from cluster.sealing import Sealer
from tests.api.operator.console.signed_in import Browser, signed_in
from tests.api.users import ANN_SECRET, add, cluster_of_ann_and_bob, operator
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, KEY, SECRET, refused, running_cluster
from tests.steady import skip_idle_time


async def test_a_key_gives_a_cookie_that_scripts_and_other_sites_cannot_use() -> None:
    async with running_cluster() as cluster:
        browser = Browser(cluster)
        refused(await browser.call("GET", "/session"), 401, "Unauthorized")
        answer = await browser.sign_in()
        cookie = answer.headers["set-cookie"]
        assert cookie.endswith("; Path=/console/; Max-Age=43200; HttpOnly; SameSite=Strict")
        assert SECRET.encode() not in answer.body + cookie.encode()
        facts = (await browser.call("GET", "/session")).json
        assert facts == answer.json
        assert (facts["access_key"], facts["root"]) == (ACCESS, True)
        out = await browser.call("DELETE", "/session")
        assert "=; Path=/console/; Max-Age=0" in out.headers["set-cookie"]


async def test_wrong_keys_are_refused_and_slowed_down(monkeypatch: pytest.MonkeyPatch) -> None:
    failures: list[str] = []
    monkeypatch.setattr(
        "api.runtime.server.failed_logins.FailedLogins.record_failure",
        lambda _self, client, _now: failures.append(client) or 0,
    )
    async with running_cluster() as cluster:
        for access_key, secret_key in ((ACCESS, "wrong"), ("NOBODY", SECRET), ("", "")):
            refused(await Browser(cluster).sign_in(access_key, secret_key), 401, "InvalidCredentials")
        refused(await Browser(cluster).call("POST", "/session", b"[]"), 400, "MalformedJSON")
        assert failures == ["127.0.0.1"] * 3

        for key in (KEY, None, {"authorization": "Bearer NOKEY:wrong"}):  # only the last one has failed to log in
            await cluster.call("GET", "/nowhere", key=key, app=cluster.apps.operator)
        assert failures == ["127.0.0.1"] * 4


async def test_a_session_ends_with_its_key() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        browser = Browser(cluster)
        for change in ({"active": False}, None):
            await browser.sign_in("ANNKEY", ANN_SECRET)
            assert (await browser.call("GET", "/rest/buckets")).status == 200
            if change is None:
                await operator(cluster, "DELETE", "/keys/ANNKEY")
            else:
                await operator(cluster, "PUT", "/keys/ANNKEY", change)
            for path in ("/rest/buckets", "/session", "/operator/status"):
                assert (await browser.call("GET", path)).status == 401
            await operator(cluster, "PUT", "/keys/ANNKEY", {"active": True})
        await add(cluster, "other", access_key="ANNKEY", secret_key="another-secret-0001")
        refused(await browser.call("GET", "/session"), 401, "Unauthorized")


async def test_a_session_of_root_ends_with_its_secret() -> None:
    async with signed_in() as (cluster, browser):
        keyring, other = cluster.apps.key_updates._keyring, "another-root-secret"
        assert keyring.replace_root_secret(Credentials(ACCESS, other), [SECRET])
        assert (await browser.call("GET", "/rest/buckets")).status == 200  # for a while, both secrets are accepted
        assert keyring.replace_root_secret(Credentials(ACCESS, other))
        refused(await browser.call("GET", "/session"), 401, "Unauthorized")


async def test_a_session_ends_after_its_time() -> None:
    async with running_cluster(console_session_s=0.0) as cluster:
        browser = Browser(cluster)
        assert (await browser.sign_in()).status == 200
        refused(await browser.call("GET", "/rest/buckets"), 401, "Unauthorized")


async def test_a_token_of_temporary_credentials_is_no_session() -> None:
    """Such tokens are in presigned URLs, which others may see."""
    async with running_cluster() as cluster:
        browser, sealer = Browser(cluster), Sealer(CLUSTER_KEY)
        await browser.sign_in()
        name = browser.cookie.partition("=")[0]
        session = Session("secret", 0, 1 << 40, ACCESS, sealer.keyed_hash(SECRET))
        for access_key, status in (("ASIA0123456789ABCDEF", 401), (ACCESS, 401), ("console cookie", 200)):
            browser.cookie = f"{name}={seal_session(sealer, access_key, session)}"
            assert (await browser.call("GET", "/session")).status == status, access_key
        browser.cookie = f"{name}=AAAA"
        assert (await browser.call("GET", "/session")).status == 401


async def test_signing_out_ends_each_copy_of_the_cookie_and_no_other_session():
    async with running_cluster() as cluster:
        browser, other = Browser(cluster), Browser(cluster)
        await browser.sign_in()
        await other.sign_in()
        for _ in range(2):
            assert (await browser.call("DELETE", "/session")).status == 204
        for path in ("/session", "/rest/buckets", "/endpoint"):
            assert (await browser.call("GET", path)).status == 401
            assert (await other.call("GET", path)).status == 200


async def test_without_metadata_a_session_only_shows_the_outage():
    async with signed_in(metadata_deadline_s=1.0) as (cluster, browser):
        await cluster.stop("meta-1")
        skip_idle_time()
        assert (await browser.call("GET", "/operator/status")).json["state"] == "unavailable"
        assert (await browser.call("GET", "/endpoint")).status == 503
        out = await browser.call("DELETE", "/session")
        assert (out.status, "Max-Age=0" in out.headers["set-cookie"]) == (503, True)


async def test_a_user_signs_in_by_its_name_with_the_secret_of_a_key() -> None:
    async with running_cluster() as cluster:
        permissions = {"buckets": ["default"], "rights": ["read"]}
        await add(cluster, "app", access_key="APPKEY", secret_key=ANN_SECRET, **permissions)
        await add(cluster, "ann", access_key="ANNKEY", secret_key=ANN_SECRET + "2")
        for name, secret, key in (("app", ANN_SECRET, "APPKEY"), ("ann", ANN_SECRET + "2", "ANNKEY")):
            browser = Browser(cluster)
            assert (await browser.sign_in(name, secret)).json["access_key"] == key
            assert (await browser.call("GET", "/operator/settings")).status == 403
        refused(await Browser(cluster).sign_in("app", ANN_SECRET + "2"), 401, "InvalidCredentials")
        await browser.sign_in()
        assert (await browser.call("GET", "/operator/settings")).json["values"]["s3.sigv2"] is True
