"""Who may use a named key."""

from api.core.access.policies.condition_keys import SUPPLIED_KEYS, generic_condition_key_name
from tests.api.core.encryption.modes import Store, by_default
from tests.api.core.kms.keyed_cluster import SSE, Keyed, get, put, under
from tests.api.core.kms.policies import OF_ROOT, statement
from tests.api.protocols.s3.signed_client import code
from tests.api.whole_cluster import running_cluster

DENIED = "AccessDenied"


async def test_a_user_needs_each_action_on_each_key_but_the_default() -> None:
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        ann = await keyed.user("ann", **OF_ROOT)
        for name in ("pay", "other"):
            await keyed.add(name)
        for headers in ({SSE: "AES256"}, {SSE: "aws:kms"}):
            assert await put(ann, "open", headers) == await get(ann, "open") == ""
        assert await put(ann, "k", under("pay")) == DENIED
        await keyed.set_policy("ann", statement("Allow", "kms:GenerateDataKey"))
        assert (await put(ann, "k", under("alias/pay")), await get(ann, "k")) == ("", DENIED)
        assert code(await ann("PUT", "/default/copy", headers={"x-amz-copy-source": "default/k"})) == DENIED
        assert await put(ann, "k", under("other")) == DENIED
        await keyed.set_policy("ann", statement("Allow", "kms:Decrypt"))
        assert (await put(ann, "k", under("pay")), await get(ann, "k")) == (DENIED, "")


async def test_the_users_of_a_key_need_no_policy_unless_one_denies() -> None:
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        ann, bob = await keyed.user("ann", **OF_ROOT), await keyed.user("bob")
        await bob("PUT", "/bobs")
        await keyed.add("pay")
        for users, of_ann, of_bob in (
            ([], DENIED, DENIED),
            (["ann"], "", DENIED),
            (["bob"], DENIED, ""),
            (["*"], "", ""),
        ):
            assert (await keyed.done("PUT", "/kms/pay", {"users": users}))["users"] == users
            assert (await put(ann, "k", under("pay")), await put(bob, "k", under("pay"), "bobs")) == (of_ann, of_bob)
        await keyed.set_policy("ann", statement("Deny", "kms:*"))
        assert (await get(ann, "k"), await get(bob, "k", "bobs")) == (DENIED, "")
        await keyed.done("PUT", "/kms/pay", {"users": []})
        assert await get(bob, "k", "bobs") == DENIED


async def test_each_condition_key_has_its_value() -> None:
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        ann, arn = await keyed.user("ann", **OF_ROOT), (await keyed.add("pay"))["arn"]
        values = {
            "kms:EncryptionContext:team": "blue",
            "kms:EncryptionContext:aws:s3:arn": "arn:aws:s3:::default/k",
            "kms:EncryptionContextKeys": "team",
            "kms:ViaService": "s3.us-east-1.amazonaws.com",
            "kms:CallerAccount": arn.split(":")[4],
            "aws:SourceIp": "127.0.0.1",
            "aws:username": "ann",
        }
        assert {generic_condition_key_name(key.lower()) for key in values} >= {
            key for key in SUPPLIED_KEYS if key.startswith("kms:")
        }
        for key, value in values.items():
            for wanted, error in ((value, ""), ("another", DENIED)):
                await keyed.set_policy(
                    "ann", statement("Allow", "kms:*", **{"ForAnyValue:StringEquals": {key: wanted}})
                )
                assert await put(ann, "k", under("pay", team="blue")) == await get(ann, "k") == error, (key, wanted)


async def test_a_client_cannot_put_another_objects_arn_into_the_context() -> None:
    async with running_cluster() as cluster:
        keyed, arn = Keyed(cluster), "arn:aws:s3:::default/open"
        ann = await keyed.user("ann", **OF_ROOT)
        await keyed.add("pay")
        await keyed.set_policy(
            "ann", statement("Allow", "kms:*", StringEquals={"kms:EncryptionContext:aws:s3:arn": arn})
        )
        assert await put(ann, "open", under("pay")) == ""
        for name in ("aws:s3:arn", "AWS:S3:ARN"):
            assert await put(ann, "closed", under("pay", **{name: arn})) == DENIED


async def test_existing_objects_get_only_a_key_that_the_caller_may_use(monkeypatch) -> None:
    monkeypatch.setattr("api.core.operations.buckets.CACHE_S", 0)
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        made = await keyed.done("POST", "/users", {"name": "bob"})
        bob = Store(cluster, made["access_key"], made["secret_key"])

        async def rest(path: str, body: bytes | None = None) -> int:
            key = {"authorization": f"Bearer {made['access_key']}:{made['secret_key']}"}
            return (await cluster.call("PUT", f"/buckets/bucket/encryption{path}", body, key=key)).status

        await bob("PUT", "/bucket")
        await keyed.add("pay")
        assert (await bob.set_default(by_default("aws:kms", "pay"))).status == 200
        assert await rest("/existing") == 403
        assert (await bob.set_default(by_default("AES256"))).status == 200
        assert await rest("/existing") == 202
        assert code(await bob.set_default(by_default("aws:kms", "pay"))) == DENIED
        assert await rest("", b'{"mode": "SSE-KMS", "key": "pay"}') == 403
        await keyed.done("PUT", "/kms/pay", {"users": ["bob"]})
        assert (await bob.set_default(by_default("aws:kms", "pay"))).status == 200
