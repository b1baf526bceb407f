"""A host with a wrong cluster key sends clients elsewhere, and says what is wrong."""

from api import key_files
from cluster.sealing import DerivedKey
from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster


async def test_a_wrong_cluster_key_gives_503_with_the_remedy_until_the_right_key_is_back(monkeypatch):
    errors = []
    monkeypatch.setattr(key_files, "record_error", lambda error, _: errors.append(error.code))
    async with running_cluster() as cluster:
        apps, root = cluster.apps, Client(cluster, ACCESS, SECRET)
        made = (await cluster.call("POST", "/users", body=b'{"name": "ann"}', app=apps.operator)).json
        ann = Client(cluster, made["access_key"], made["secret_key"])
        assert (await root("PUT", "/default/k", b"x", {"x-amz-server-side-encryption": "AES256"})).status == 200
        apps.keys._known.clear()
        with monkeypatch.context() as patched:
            patched.setattr(apps.sealer, "_derived", [DerivedKey(bytes(32))])
            for answer in (await ann("GET", "/"), await root("GET", "/default/k"), await cluster.get("/objects/k")):
                assert (answer.status, b"copy the right cluster.key" in answer.body) == (503, True), answer.body
            await apps.key_updates._retry_decrypting_secret_key(apps.keyring.undecryptable)
        await apps.key_updates._retry_decrypting_secret_key(apps.keyring.undecryptable)
        assert (errors, apps.keyring.undecryptable) == (["WrongClusterKey"], "")
        assert ((await ann("GET", "/")).status, (await root("GET", "/default/k")).body) == (200, b"x")
