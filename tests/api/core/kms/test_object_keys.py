"""The kept keys of inline objects save time, and change no result."""

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from api.core.encryption import sealing
from api.core.kms import object_keys
from tests.api.core.encryption.changed_rows import read, refuses, with_body, with_version
from tests.api.core.encryption.modes import CUSTOMER, KMS, S3, name_of, running_store
from tests.api.core.kms.keyed_cluster import DATA, Keyed, get, put, under
from tests.api.core.kms.policies import OF_ROOT, statement
from tests.api.whole_cluster import running_cluster


async def derivations(store, key, mode):
    """How many keys a GET derives."""
    with patch.object(sealing.hkdf, "HKDF", wraps=sealing.hkdf.HKDF) as derive:
        assert (await store.get(key, mode)).body == DATA
    return derive.call_count


@pytest.mark.parametrize(("mode", "again"), [(S3, 0), (KMS, 0), (CUSTOMER, 3)], ids=["s3", "kms", "customer"])
async def test_only_the_last_keys_are_kept_and_none_under_a_clients_key(mode, again, monkeypatch):
    monkeypatch.setattr(object_keys, "CACHED_KEYS_MAX", 2)
    async with running_store() as store:
        for key in "abc":
            await store.put(key, DATA, mode)
        assert [await derivations(store, key, mode) for key in "aabaca"] == [3, again, 3, again, 3, 3]


@pytest.mark.parametrize("mode", [S3, KMS], ids=name_of)
async def test_changed_rows_are_refused_after_a_read(mode):
    async with running_store() as store:
        for key in ("k", "other"):
            await store.put(key, DATA, mode)
        found, other = await store.found("k"), await store.found("other")
        assert await read(store, found, None) == await read(store, other, None) == DATA
        changes = [{"list_tag": bytes(32)}, {"context": {"a": "b"}}, {"mode": "s3" if mode is KMS else "kms"}]
        changed = [
            *(with_version(found, encryption=replace(found.version.encryption, **change)) for change in changes),
            with_version(found, size=1),
            with_version(found, body=other.version.body),
            with_body(found, data=bytes(len(DATA))),
            with_body(found, seal=other.version.body.seal),
        ]
        await refuses(store, changed, None)
        assert await read(store, found, None) == DATA


async def test_a_revoked_right_and_a_disabled_or_removed_key_count_after_a_read():
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        ann = await keyed.user("ann", **OF_ROOT)
        await keyed.add("pay")
        await keyed.set_policy("ann", statement("Allow", "kms:Decrypt"))
        assert await put(keyed.root, "k", under("pay")) == await get(ann, "k") == await get(ann, "k") == ""
        await keyed.set_policy("ann", statement("Allow", "kms:GenerateDataKey"))
        assert (await get(ann, "k"), await get(keyed.root, "k")) == ("AccessDenied", "")
        for enabled, expected in ((False, "KMS.DisabledException"), (True, "")):
            await keyed.done("PUT", "/kms/pay", {"enabled": enabled})
            assert await get(keyed.root, "k") == expected
        await keyed.done("DELETE", "/kms/pay?in_use=true")
        assert await get(keyed.root, "k") == "KMS.NotFoundException"
