"""What another store ignores or refuses is never lost in silence, and costs few requests."""

import json
from unicodedata import normalize
from urllib.parse import quote, unquote

import pytest
import trio

from api.core.events.senders import Destination
from api.runtime.outbound.tls import tls_context
from api.steward.replication import client
from api.steward.replication.feature_trials import TRIAL_NAME
from api.steward.replication.target import RETRY_AFTER_S_MAX, RemoteTarget
from cluster import outside_proxy
from cluster.errors import Refused, Unavailable
from cluster.exit_codes import CommandExit
from cluster.limits import MIB
from metaraft.protocol.targets import Target
from tests.api.cli.served import NO_KEYS, Trilith
from tests.api.client.certificates import plain_certificates
from tests.api.client.http_script import answering, scripted
from tests.api.protocols.s3.signed_client import code
from tests.api.served_cluster import served
from tests.api.steward.replication.mock_stores import SSE, Refusal, b2, careless, ceph, gcs, mock_store, r2, s3
from tests.api.steward.replication.sites import LOCK, document, rule, site
from tests.api.whole_cluster import ACCESS, SECRET
from tests.polling import until
from tests.seeded import random_bytes

KEYS = NO_KEYS | {"AWS_ACCESS_KEY_ID": ACCESS, "AWS_SECRET_ACCESS_KEY": SECRET, "TRILITH_TARGET_SECRET": SECRET}
PARTS = {1: random_bytes(5 * MIB), 2: random_bytes(6 * MIB), 3: random_bytes(MIB)}


async def target(near, *words, **options):
    async with served(near.cluster, operator=True) as operator:
        return await Trilith(KEYS)("target", *words, "--endpoint", operator.endpoint, **options)


async def failures(near, count):
    await until(near.link, lambda one: one["failed"] == one["waiting"] == count and not one["searching"])
    found = (await near.cluster.get("/buckets/data/replication/failures")).json["failures"]
    return {one["key"]: one["error"] for one in found}


@pytest.mark.slow
async def test_nothing_is_sent_in_clear_or_over_another_key_and_a_loss_needs_the_operators_choice():
    async with mock_store(careless) as store, site() as near:
        await near.add_target(store)
        await near.put("a/b", b"kept", x_amz_meta_a="x" * 2000)
        await near.replicate()
        await near.caught_up()
        await near.ok("DELETE", "/data/a///b")
        await near.put("a//b", b"merged")
        await near.put("secret", b"text", x_amz_server_side_encryption="aws:kms")
        await near.put("tagged", b"text", x_amz_tagging="a=b")
        found = await failures(near, 4)
        assert "`trilith target set far --allow-loss encryption`" in found["secret"]
        assert "does not keep the tags" in found["tagged"]
        assert "two slashes" in found["a//b"]
        assert await store.far.history() == {"a/b": (await near.history())["a/b"]}

        await target(near, "set", "far", "--allow-loss", "tags")
        assert "secret" in await failures(near, 3)
        assert (await near.status("tagged"), store.uploaded_bytes("secret")) == ("COMPLETED", 0)
        assert "replicas may lack tags" in (await target(near, "list")).stdout


@pytest.mark.slow
async def test_a_loss_that_no_trial_shows_is_found_in_the_replica_and_causes_no_second_upload():
    async def drops_tags(request, _far):
        request.drop("x-amz-tagging")
        if request.method == "PUT" and request.has("tagging"):
            raise Refusal(200, "", "")

    async with mock_store(drops_tags) as store, site() as near:
        await near.add_target(store)
        await near.put("k", b"text", x_amz_tagging="a=b")
        await near.replicate()
        assert "the replica differs in its tags" in (await failures(near, 1))["k"]
        store.quirks = s3
        await near.caught_up()
        assert (await store.far.ok("HEAD", "/data/k")).headers["x-amz-tagging-count"] == "1"
        assert await store.far.history() == await near.history()


@pytest.mark.slow
async def test_the_commands_find_out_what_a_target_lacks_and_leave_nothing_there():
    async def read_only(request, _far):
        if request.method not in ("GET", "HEAD"):
            raise Refusal(403, "AccessDenied", "denied")

    async with mock_store(careless) as store, site() as near:
        await near.add_target(store)
        await near.ok("PUT", "/data?object-lock", LOCK)
        tested = json.loads((await target(near, "test", "far", "--json")).stdout)
        assert {one["name"]: one["works"] for one in tested["abilities"]} == {
            **dict.fromkeys(("tags", "SSE-S3", "SSE-KMS", "lock", "odd keys"), False),
            "write": True,
            "parts": True,
            "conditions": None,
        }
        refused = await near.s3("PUT", "/data?replication", document(rule()))
        assert (code(refused), b"--allow-loss lock" in refused.body) == ("InvalidRequest", True)
        add = ("replication", "add", "data", "far", "--endpoint", near.access.endpoint)
        assert "--allow-loss lock" in (await Trilith(KEYS)(*add, code=CommandExit.REFUSED)).stderr
        await target(near, "set", "far", "--allow-loss", "lock,encryption")
        assert "warning: the target far does not support tags, odd keys," in (await Trilith(KEYS)(*add)).stderr
        assert await store.far.history() == {}
        assert TRIAL_NAME.encode() not in (await store.far.ok("GET", "/data?uploads")).body
        store.quirks = read_only
        assert "refuses an upload" in (await target(near, "test", "far", code=CommandExit.UNAVAILABLE)).stderr


@pytest.mark.exhaustive
async def test_trials_pass_a_policy_that_demands_a_prefix_and_encryption_and_kms_falls_back_to_sse_s3():
    async def strict(request, far):
        await b2(request, far)
        creates = request.has("uploads") or (request.method, request.query) == ("PUT", "")
        if creates and not (request.has(SSE) and request.path.startswith("/data/in/")):
            raise Refusal(403, "AccessDenied", "denied")

    async with mock_store(strict) as store, site() as near:
        await near.add_target(store, losses=("encryption",))
        await near.put("in/a//b", b"text", x_amz_server_side_encryption="aws:kms")
        await near.replicate()
        await near.caught_up()
        assert (await store.far.ok("HEAD", "/data/in/a//b")).headers[SSE] == "AES256"


@pytest.mark.parametrize(("quirks", "uploads"), [(gcs, 1), (r2, 2), (b2, 1), (ceph, 1)])
@pytest.mark.exhaustive
async def test_a_quirk_costs_at_most_one_additional_upload_and_only_once(quirks, uploads):
    async with mock_store(quirks) as store, site() as near:
        await near.add_target(store)
        await near.replicate()
        for key in ("first", "second"):
            await near.upload(key, PARTS)
            await near.put(f"small-{key}", b"1")
            await near.caught_up()
            assert (await store.far.ok("GET", f"/data/{key}")).body == b"".join(PARTS.values())
        assert [store.uploaded_bytes(key) for key in ("first", "second")] == [uploads * 12 * MIB, 12 * MIB]
        assert store.uploaded_bytes("small-first") <= 2
        assert store.uploaded_bytes("small-second") == 1
        assert b"<Upload>" not in (await store.far.ok("GET", "/data?uploads")).body


@pytest.mark.exhaustive
async def test_parts_go_in_parallel_and_are_not_sent_again_while_the_completion_is_refused():
    async def never_completes(request, _far):
        if request.path == "/data/k" and request.has("partNumber"):
            await until(lambda: store.uploaded_bytes("k") >= 12 * MIB)
        if request.completes:
            raise Refusal(400, "InvalidRequest", "never")

    async with mock_store(never_completes) as store, site() as near:
        await near.add_target(store)
        await near.upload("k", PARTS)
        await near.replicate()
        assert "never" in (await failures(near, 1))["k"]
        store.quirks = s3
        await near.caught_up()
        assert store.uploaded_bytes("k") == 2 * 12 * MIB


@pytest.mark.exhaustive
async def test_waiting_causes_no_fourth_upload_to_a_store_that_discards_each_but_a_repair_does(monkeypatch):
    async def discards(request, far):
        if request.completes:
            await far.s3("DELETE", f"{request.path}?{request.query}")
            raise Refusal(400, "InvalidRequest", "never")

    monkeypatch.setattr("api.steward.replication.link.RETRY_S_MAX", 10**6)
    async with mock_store(discards) as store, site() as near:
        await near.add_target(store)
        await near.upload("k", PARTS)
        await near.replicate()
        for _ in range(5):
            assert "never" in await near.wait(code=1)
        assert store.uploaded_bytes("k") == 3 * 12 * MIB
        store.quirks = s3
        await near.verify("--repair")
        assert await near.status("k") == "COMPLETED"


async def test_a_missing_key_costs_no_connection_and_a_connection_no_tls_context(tmp_path, monkeypatch):
    (context, ca_cert), made = plain_certificates(tmp_path), []
    monkeypatch.setattr(client, "tls_context", lambda ca, _: made.append(ca) or tls_context(ca, ""))
    async with mock_store(s3, context) as store:
        destination = Destination(store.url, "key", "secret", ca_cert.read_text())
        remote = RemoteTarget(Target("far", "s3", store.url, bucket="data"), destination)
        for _ in range(2):
            for key in range(3):
                with pytest.raises(Refused, match="404"):
                    await remote.request("HEAD", f"/data/{key}")
            remote.close()
        assert (store.connections, len(made)) == (2, 1)


@pytest.mark.parametrize(("status", "after", "pause_s"), [(429, 90, 90), (503, 10**9, RETRY_AFTER_S_MAX)])
async def test_retry_after_pauses_all_requests(autojump_clock, status, after, pause_s):
    with scripted(answering(status, headers=f"Retry-After: {after}\r\n"), answering(200)) as server:
        remote = RemoteTarget(
            Target("far", "s3", server.endpoint, bucket="data"), Destination(server.endpoint, "a", "b")
        )
        with pytest.raises(Unavailable):
            await remote.request("HEAD", "/data/one")
        await remote.request("HEAD", "/data/other")
        remote.close()
    assert trio.current_time() == pause_s


@pytest.mark.slow
async def test_a_temporary_key_reaches_a_virtual_host_through_the_proxy(tmp_path, monkeypatch):
    async def proxy_and_store(request, _far):
        sent = [request.headers[name] for name in ("host", "x-amz-security-token", "proxy-authorization")]
        assert sent == [f"data.{place}", "hunter2", "Basic YTpi"]
        request.path = request.path.replace(f"http://data.{place}", "/data")

    async with mock_store(proxy_and_store) as store, site() as near:
        place, token = store.url.replace("http://127.0.0.1", "localhost"), tmp_path / "token"
        monkeypatch.setattr(outside_proxy, "_settings", outside_proxy.OutboundConfig(proxy=f"http://a:b@{place}"))
        token.write_text("hunter2\n")
        options = ("--login", ACCESS, "--addressing", "virtual", "--session-token-file", str(token))
        await target(near, "add", "far", f"s3+http://{place}/data", *options)
        await target(near, "set", "far", "--region", "other")
        assert "hunter2" not in (await target(near, "list", "--json")).stdout
        await near.put("data/k", b"text")
        await near.replicate()
        await near.caught_up()
        assert await store.far.history() == await near.history()


async def guards_first(request, far):
    """Checks a condition before the MD5, as MinIO does."""
    if request.has("if-none-match") and (await far.s3("HEAD", request.path)).status == 200:
        raise Refusal(412, "PreconditionFailed", "it exists")


@pytest.mark.parametrize(("quirks", "heads"), [(guards_first, 0), (careless, 1)])
@pytest.mark.exhaustive
async def test_a_run_of_new_keys_needs_no_head_if_the_store_enforces_conditions(quirks, heads):
    async with mock_store(quirks) as store, site() as near:
        await near.add_target(store)
        for key in range(60):
            await near.put(key, b"old")
        await near.replicate()
        await near.caught_up()
        for key in ("new", "0"):
            await near.put(key, b"new")
            await near.caught_up()
        assert [one.method for one in store.requests if one.path == "/data/new"].index("PUT") == heads
        assert await store.far.history() == await near.history()


@pytest.mark.slow
async def test_a_verification_finds_an_old_replica_that_was_left_in_clear(monkeypatch):
    async def trusts(*_):
        return True

    async def finds_nothing(*_):
        return []

    async with mock_store(careless) as store, site() as near:
        await near.add_target(store)
        await near.put("secret", b"text", x_amz_server_side_encryption="aws:kms")
        with monkeypatch.context() as earlier:
            earlier.setattr("api.steward.replication.writer.target_preserves_property", trusts)
            earlier.setattr("api.steward.replication.transfer.find_replica_differences", finds_nothing)
            await near.replicate()
            await near.caught_up()
        assert await near.verify(code=1) == ["secret differs encryption"]


async def merges_unicode_forms(request, _far):
    request.path = quote(normalize("NFC", unquote(request.path)))


COMPOSED, DECOMPOSED, MIXED = map(quote, ("\u00e9/\u00e4", "e\u0301/a\u0308", "e\u0301/\u00e4"))


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), [(DECOMPOSED, COMPOSED), (DECOMPOSED, MIXED)])
async def test_a_rename_to_another_unicode_form_keeps_the_replica(old, new):
    async with mock_store(merges_unicode_forms) as store, site() as near:
        await near.add_target(store)
        await near.replicate()
        for method, key in (("PUT", old), ("PUT", new), ("DELETE", old)):
            await near.ok(method, f"/data/{key}", b"photo" if method == "PUT" else b"")
            await near.caught_up()
        assert (await store.far.ok("GET", f"/data/{COMPOSED}")).body == b"photo"
        await near.ok("DELETE", f"/data/{new}")
        await near.caught_up()
        assert code(await store.far.s3("GET", f"/data/{COMPOSED}")) == "NoSuchKey"


@pytest.mark.slow
async def test_a_key_never_overwrites_the_replica_of_another_unicode_form():
    async with mock_store(merges_unicode_forms) as store, site() as near:
        await near.add_target(store)
        await near.replicate()
        await near.ok("PUT", f"/data/{DECOMPOSED}", b"first")
        await near.caught_up()
        await near.ok("PUT", f"/data/{COMPOSED}", b"second")
        assert "another Unicode form" in (await failures(near, 1))[unquote(COMPOSED)]
        assert (await store.far.ok("GET", f"/data/{COMPOSED}")).body == b"first"
        await near.ok("DELETE", f"/data/{DECOMPOSED}")
        await near.caught_up()
        assert (await store.far.ok("GET", f"/data/{COMPOSED}")).body == b"second"


@pytest.mark.slow
@pytest.mark.parametrize(("status", "error"), [(400, "KeyTooLongError"), (403, "AccessDenied")])
async def test_a_key_is_replicated_although_the_target_refuses_its_other_unicode_form(status, error):
    async def refuses_decomposed(request, _far):
        if request.path == f"/data/{DECOMPOSED}":
            raise Refusal(status, error, "not this name")

    async with mock_store(refuses_decomposed) as store, site() as near:
        await near.add_target(store)
        await near.replicate()
        for body in (b"first", b"second"):
            await near.ok("PUT", f"/data/{COMPOSED}", body)
            await near.caught_up()
        assert (await store.far.ok("GET", f"/data/{COMPOSED}")).body == b"second"
        await near.ok("DELETE", f"/data/{COMPOSED}")
        await near.caught_up()
        assert code(await store.far.s3("GET", f"/data/{COMPOSED}")) == "NoSuchKey"
