"""`trilith check --read` passes only if the keys of the objects decrypt."""

import pytest

from tests.api.core.kms.keyed_cluster import SSE, Keyed, put, under
from tests.api.whole_cluster import running_cluster


@pytest.mark.slow
async def test_objects_in_the_scope_that_do_not_decrypt_are_named():
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        await keyed.add("pay")
        for key, headers in {"a/kms": under("pay"), "a/plain": {}, "b": {SSE: "AES256"}}.items():
            assert await put(keyed.root, key, headers) == ""
        upload = await keyed.begin("a/parts", under("pay"))
        code, output = await keyed.check()
        assert (code, "decrypted 3 object keys" in output) == (0, True), output

        code, output = await keyed.check("default/a/", cluster_key=b"n" * 32)
        named = [line.partition(":")[0] for line in output.splitlines() if "with another cluster key" in line]
        assert (code, named) == (8, ["default/a/kms version null", f"default/a/parts upload {upload}"])

        await keyed.done("PUT", "/kms/pay", {"enabled": False})
        code, output = await keyed.check()
        assert (code, "the key 'pay' is disabled" in output) == (5, True), output
