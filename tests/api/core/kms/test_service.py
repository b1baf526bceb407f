"""Named keys as S3 clients and the operator see them."""

import hashlib
from base64 import b64encode

import pytest
import trio

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.kms.names import key_name
from api.core.kms.registry import reseal_named_keys
from api.core.kms.service import KeyService
from cluster.config import S3Config
from cluster.errors import Corrupt, Refused
from cluster.identity import NodeIdentity, write_cluster_keys
from cluster.sealing import ClusterKeys, Sealer
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.named_keys import ChangeNamedKey, RemoveNamedKey
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.queries.named_keys import GetNamedKey
from tests.api.core.kms.keyed_cluster import DATA, KEY_ID, SSE, Keyed, get, put, under
from tests.api.protocols.s3.signed_client import code
from tests.api.served_cluster import served
from tests.api.whole_cluster import CLUSTER_KEY, refused, running_cluster
from tests.polling import TIMEOUT_S, until
from tests.steady import skip_idle_time

CUSTOMER = {
    f"{SSE}-customer-algorithm": "AES256",
    f"{SSE}-customer-key": b64encode(bytes(32)).decode(),
    f"{SSE}-customer-key-md5": b64encode(hashlib.md5(bytes(32)).digest()).decode(),
}


def call() -> Call:
    return Call(Principal("root", "root"), trio.current_time() + TIMEOUT_S, "")


def test_a_key_id_is_a_name_an_alias_or_an_arn() -> None:
    arn = "arn:aws:kms:eu-west-1:123456789012"
    for key_id in (
        "pay",
        "alias/pay",
        f"{arn}:key/pay",
        f"{arn}:alias/pay",
        "arn:aws:kms:pay",
        "arn:aws-cn:kms:::key/pay",
    ):
        assert key_name(key_id) == "pay"
    assert {key_name(key_id) for key_id in ("", "alias/aws/s3", f"{arn}:alias/aws/s3")} == {"default"}
    for key_id in ("a/b", "alias/", "pay\n", "arn:aws:s3:::pay", "x" * 129, "ü"):
        with pytest.raises(Refused):
            key_name(key_id)


async def test_the_first_uses_agree_on_one_default_key() -> None:
    async with running_cluster() as cluster:
        services, found = [KeyService(cluster.apps.meta, Sealer(CLUSTER_KEY)) for _ in range(5)], []

        async def wrap(service: KeyService) -> None:
            found.append(await service.wrap("s3", "", {}, b"k" * 32, call()))

        async with trio.open_nursery() as nursery:
            for service in services:
                nursery.start_soon(wrap, service)
        for wrapped in found:
            assert await cluster.apps.keys.unwrap(Encryption("s3", wrapped), call()) == b"k" * 32
        for changed in (Encryption("kms", found[0]), Encryption("s3", found[0], {"a": "b"})):
            with pytest.raises(Corrupt):
                await cluster.apps.keys.unwrap(changed, call())


async def test_a_cached_key_costs_no_query_and_yet_a_change_by_another_process_counts_at_once(monkeypatch) -> None:
    async with running_cluster() as cluster, trio.open_nursery() as nursery:
        keyed, other = Keyed(cluster), MetaClient(cluster.config, NodeIdentity(cluster.config.cluster_id, "api-1"))
        await nursery.start(other.run)
        root, queries, read = keyed.root, [], cluster.apps.meta.read

        async def noting(query, **options):
            queries.append(type(query))
            return await read(query, **options)

        async def elsewhere(command) -> None:
            assert await put(root, "k", under("pay")) == await get(root, "k") == ""
            await other.commit(command, deadline=trio.current_time() + TIMEOUT_S)

        await keyed.add("pay")
        assert await put(root, "k", under("pay")) == ""
        monkeypatch.setattr(cluster.apps.meta, "read", noting)
        await elsewhere(ChangeNamedKey("pay", enabled=False))
        assert queries
        assert GetNamedKey not in queries
        assert await get(root, "k") == "KMS.DisabledException"
        await keyed.done("PUT", "/kms/pay", {"enabled": True})
        await elsewhere(ChangeNamedKey("pay", enabled=False))
        assert await put(root, "new", under("pay")) == "KMS.DisabledException"
        await keyed.done("PUT", "/kms/pay", {"enabled": True})
        await elsewhere(RemoveNamedKey("pay", in_use=True))
        assert await get(root, "k") == await put(root, "new", under("pay")) == "KMS.NotFoundException"
        await keyed.add("pay")
        assert (await get(root, "k"), await get(root, "new")) == ("KMS.NotFoundException", "NoSuchKey")
        assert (await keyed.done("GET", "/kms"))["unreadable"] == {"pay": 1}
        assert (await root("DELETE", "/default/k")).status == 204
        assert (await keyed.done("GET", "/kms"))["unreadable"] == {}
        nursery.cancel_scope.cancel()


async def test_a_rotation_rewraps_versions_and_uploads_and_changes_nothing_else() -> None:
    async with running_cluster(stewards=1) as cluster:
        keyed = Keyed(cluster)
        root = keyed.root
        await keyed.add("pay")
        assert await put(root, "kms", under("pay", team="blue")) == await put(root, "s3", {SSE: "AES256"}) == ""
        uploads = {}
        for key, first, later in (("parts", under("pay"), {}), ("customer", CUSTOMER, CUSTOMER)):
            upload = await keyed.begin(key, first)
            part = await root("PUT", f"/default/{key}?partNumber=1&uploadId={upload}", DATA, later)
            uploads[key] = upload, part.headers["etag"]
        before = await keyed.version("kms")
        write_cluster_keys(cluster.config.path("cluster.key"), ClusterKeys(CLUSTER_KEY))
        for name in ("pay", "default"):
            assert (await keyed.done("POST", f"/kms/{name}/rotate"))["outdated"] == 2
        status = await keyed.done("GET", "/status")
        assert any(note.startswith("encryption: 2 keys for 4 objects, 4 to be rewrapped") for note in status["notes"])
        assert b"\ntrilith_kms_outdated_objects 4.0" in (await keyed.operator("GET", "/metrics")).body
        await cluster.start("steward-1")
        skip_idle_time()
        await until(lambda: keyed.done("GET", "/kms"), lambda found: not any(key["outdated"] for key in found["keys"]))
        await cluster.stop("steward-1")
        for name in ("pay", "default"):
            await keyed.done("POST", f"/kms/{name}/rotate")  # deletes the first version
        after = await keyed.version("kms")
        assert (after.encryption.key.version, after.body, after.revision) == (2, before.body, before.revision)
        for key, (upload, etag) in uploads.items():
            assert await keyed.complete(key, upload, etag) == ""
        assert [await get(root, key) for key in ("kms", "s3", "parts")] == [""] * 3
        assert (await root("GET", "/default/customer", headers=CUSTOMER)).body == DATA


async def test_keys_are_resealed_under_another_cluster_key_and_a_wrong_one_is_reported() -> None:
    async with running_cluster() as cluster:
        keyed, apps, newer = Keyed(cluster), cluster.apps, b"n" * 32
        await keyed.add("pay")
        assert await put(keyed.root, "k", under("pay")) == ""
        sealer = Sealer(newer, CLUSTER_KEY)
        assert [await reseal_named_keys(MetaCalls(apps.meta, until=call().deadline), sealer) for _ in range(2)] == [
            1,
            0,
        ]
        assert await get(keyed.root, "k") == await put(keyed.root, "new", under("pay")) == "ServiceUnavailable"
        status = await keyed.done("GET", "/status")
        assert status["state"] == "degraded"
        assert any(reason.startswith("the key pay cannot be used: the cluster key") for reason in status["reasons"])
        assert (await keyed.done("POST", "/kms/pay/rotate"))["problem"]  # as after the loss of the cluster key
        assert await put(keyed.root, "new", under("pay")) == ""
        await keyed.rewrap()
        apps.sealer.replace_cluster_keys(CLUSTER_KEY, newer)
        assert await get(keyed.root, "k") == await get(keyed.root, "new") == ""
        assert (await keyed.done("GET", "/status"))["encryption"]["problems"] == {}


def update(arn: str, more: str = "") -> bytes:
    return f"<ObjectEncryption><SSE-KMS><KMSKeyArn>{arn}</KMSKeyArn>{more}</SSE-KMS></ObjectEncryption>".encode()


async def test_an_object_moves_to_another_key_without_a_copy() -> None:
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        root, arn = keyed.root, (await keyed.add("new"))["arn"]
        await keyed.add("old")
        modes = {"s3": {SSE: "AES256"}, "kms": under("old", team="blue"), "plain": {}, "customer": CUSTOMER}
        for key, headers in modes.items():
            assert await put(root, key, headers) == ""
        for key in ("s3", "kms"):
            asking = {"x-amz-checksum-mode": "ENABLED"}
            before = (await root("GET", f"/default/{key}", headers=asking)).headers
            body = update(arn, "<BucketKeyEnabled>true</BucketKeyEnabled>")
            assert (await root("PUT", f"/default/{key}?encryption", body)).status == 200
            after = await root("GET", f"/default/{key}", headers=asking)
            assert (after.body, after.headers[SSE], after.headers[KEY_ID]) == (DATA, "aws:kms", arn)
            assert after.headers[f"{SSE}-bucket-key-enabled"] == "true"
            kept = [name for name in before if name.startswith(("etag", "last-modified", "x-amz-checksum"))]
            assert [after.headers[name] for name in kept] == [before[name] for name in kept]
        await keyed.done("DELETE", "/kms/old")
        for key, body, error in (
            ("plain", update(arn), "InvalidRequest"),
            ("customer", update(arn), "InvalidRequest"),
            ("missing", update(arn), "NoSuchKey"),
            ("s3", update("old"), "KMS.NotFoundException"),
            ("s3", update(""), "InvalidRequest"),
            ("s3", update(arn, "<BucketKeyEnabled>yes</BucketKeyEnabled>"), "InvalidRequest"),
            ("s3", b"<ObjectEncryption><SSE-S3/></ObjectEncryption>", "InvalidRequest"),
        ):
            assert code(await root("PUT", f"/default/{key}?encryption", body)) == error, (key, body)


@pytest.mark.parametrize(("setting", "algorithm"), [("default", "AES256"), ("pay", "aws:kms")])
async def test_new_buckets_get_the_configured_encryption(setting: str, algorithm: str) -> None:
    async with running_cluster(s3=S3Config(new_bucket_encryption=setting)) as cluster:
        keyed = Keyed(cluster)
        await keyed.add("pay")
        assert (await keyed.root("PUT", "/by-s3")).status == 200
        await cluster.put("/buckets/by-rest")
        for bucket in ("default", "by-s3", "by-rest"):
            assert (await keyed.root("PUT", f"/{bucket}/k", DATA)).headers[SSE] == algorithm


async def test_the_operator_port_refuses_what_is_wrong() -> None:
    async with running_cluster() as cluster, served(cluster) as no_vault:
        keyed = Keyed(cluster)
        await keyed.add("pay")
        vault = {"url": no_vault.endpoint, "secret": "token"}
        for method, path, body, status, error in (
            ("POST", "/kms", {"name": "pay"}, 409, "NamedKeyExists"),
            ("POST", "/kms", {"name": "a b"}, 400, "InvalidArgument"),
            ("POST", "/kms", {"name": "x", "users": ["nobody"]}, 404, "NoSuchUser"),
            ("POST", "/kms", {"name": "x", "vault": {"secret": "token"}}, 400, "InvalidArgument"),
            ("POST", "/kms", {"name": "x", "vault": {"url": vault["url"]}}, 400, "InvalidArgument"),
            ("POST", "/kms", {"name": "x", "vault": vault | {"url": "ftp://127.0.0.1"}}, 400, "InvalidArgument"),
            ("POST", "/kms", {"name": "x", "vault": vault | {"mount": "../sys"}}, 400, "MalformedJSON"),
            ("POST", "/kms", {"name": "x", "vault": vault | {"secret": "a\r\nb"}}, 400, "MalformedJSON"),
            ("POST", "/kms", {"name": "x", "vault": vault | {"ca": "no certificate"}}, 400, "InvalidArgument"),
            ("POST", "/kms", {"name": "x", "vault": vault}, 400, "VaultUnusable"),
            ("PUT", "/kms/pay", {"vault": vault}, 400, "InvalidArgument"),
            ("GET", "/kms/missing", None, 404, "NoSuchNamedKey"),
            ("POST", "/kms/missing/rotate", None, 404, "NoSuchNamedKey"),
            ("DELETE", "/kms/pay?in_use=yes", None, 400, "InvalidArgument"),
        ):
            refused(await keyed.operator(method, path, body), status, error)
        assert [key["name"] for key in (await keyed.done("GET", "/kms"))["keys"]] == ["pay"]
