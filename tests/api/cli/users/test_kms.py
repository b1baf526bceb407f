"""`trilith kms` and `trilith bucket set --encrypt`, against a whole cluster."""

import json

import trio

from tests.api.core.kms.keyed_cluster import DATA, KEY_ID, SSE, Keyed, get, put, under
from tests.api.whole_cluster import running_cluster
from tests.polling import until


async def test_a_key_is_added_used_rotated_disabled_and_removed(monkeypatch) -> None:
    monkeypatch.setattr("api.core.operations.buckets.CACHE_S", 0)
    monkeypatch.setattr("api.cli.users.kms._POLL_S", 0.01)
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        trilith, root = keyed.trilith, keyed.root
        await keyed.user("ann")
        missing = await trilith("bucket", "set", "default", "--encrypt", "--key", "pay")
        assert (missing.exit_code, "`trilith kms add pay`" in missing.stderr) == (1, True)
        for line in (("kms", "add", "pay", "--for", "ann"), ("bucket", "set", "default", "--encrypt", "--key", "pay")):
            done = await trilith(*line)
            assert (done.exit_code, "lost without cluster.key" in done.stderr) == (0, True), done.output
        assert "  encryption SSE-KMS, key pay\n" in (await trilith("bucket", "show", "default")).stdout
        arn = (await root("PUT", "/default/k", DATA)).headers[KEY_ID]
        assert (await trilith("kms", "list")).stdout == f"pay  enabled  version 1  1 object  {arn}\n  for ann\n"
        assert json.loads((await trilith("kms", "set", "pay", "--for", "none", "--json")).stdout)["users"] == []

        async def rewrap() -> None:
            await until(lambda: keyed.done("GET", "/kms/pay"), lambda entry: entry["outdated"])
            await keyed.rewrap()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(rewrap)
            assert (await trilith("kms", "rotate", "pay")).stdout.endswith("done: all its objects use version 2\n")
        assert "1 to be rewrapped" in (await trilith("kms", "rotate", "pay", "--no-wait")).stdout
        for verb, error in (("disable", "KMS.DisabledException"), ("enable", "")):
            assert ((await trilith("kms", verb, "pay")).exit_code, await get(root, "k")) == (0, error)

        refusal = await trilith("kms", "remove", "pay", "--in-use", "--yes")
        assert "the default encryption of the bucket 'default'" in refusal.stderr
        assert (await root("DELETE", "/default?encryption")).status == 204
        for more, given in (((), None), (("--yes",), None), (("--in-use",), "n\n")):
            assert (await trilith("kms", "remove", "pay", *more, given=given)).exit_code == 1
        assert await get(root, "k") == ""
        assert (await trilith("kms", "remove", "pay", "--in-use", given="y\n")).exit_code == 0
        assert (await trilith("kms", "ls")).stdout == "pay  removed  1 unreadable object\n"
        assert (await trilith("kms", "rm", "pay")).exit_code == 3
        assert await put(root, "k", under("pay")) == "KMS.NotFoundException"

        assert (await trilith("bucket", "set", "default", "--encrypt")).stdout == "default\n  encryption SSE-S3\n"
        assert (await root("PUT", "/default/k", DATA)).headers[SSE] == "AES256"
        assert (await trilith("bucket", "set", "default", "--no-encrypt")).stdout == "default\n  no encryption\n"
        assert SSE not in (await root("PUT", "/default/k", DATA)).headers
        assert (await trilith("bucket", "set", "default", "--key", "pay")).exit_code == 2
        assert (await trilith("kms", "add", "x", "--vault", "https://127.0.0.1")).exit_code == 2
