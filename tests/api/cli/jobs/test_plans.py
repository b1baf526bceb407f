"""A plan says what its job does."""

import json

import pytest
import trio

from api.core.operations import listings
from metaraft.protocol.commands.quotas import SetQuota
from tests.api.cli.jobs.running import with_steward
from tests.polling import TIMEOUT_S

KEYS = [f"a/{number}" for number in range(10)]

pytestmark = pytest.mark.slow


async def test_a_restore_needs_no_free_quota(monkeypatch):
    async with with_steward(monkeypatch) as (trilith, site):
        await trilith("bucket", "set", "photos", "--quota", "100")
        await site.put(*KEYS, data=b"123456")
        await site.snapshot()
        await trilith("rm", "-r", "photos")
        restore = ("bucket", "restore", "photos", "--to", "good", "--json")
        planned = json.loads((await trilith(*restore, "--plan")).stdout)["counts"]
        done = json.loads((await trilith(*restore, "--yes")).stdout)["counts"]
        assert (planned, done["created"]) == (done, 10)


@pytest.mark.parametrize(
    ("examined_s", "code", "text"),
    [
        (60, 1, "QuotaExceeded: nothing was changed"),
        (0, 8, "trilith: 1 key skipped (1 QuotaExceeded):\n  a/9: QuotaExceeded: "),
    ],
)
async def test_a_folder_moves_into_a_quota_whole_or_not_at_all(examined_s, code, text, monkeypatch):
    monkeypatch.setattr(listings, "LISTING_S", examined_s)
    async with with_steward(monkeypatch) as (trilith, site):
        await site.put(*KEYS)
        await trilith("bucket", "set", "default", "--quota", "39")
        move = ("mv", "-r", "photos/a", "default/a")
        planned = await trilith(*move, "--plan")
        assert "skip    a/9: QuotaExceeded" in planned.stdout
        assert "would move nothing, because 1 key" in planned.stderr
        assert text in (await trilith(*move, code=code)).stderr
        assert [*await site.contents()] == KEYS
        await trilith("bucket", "set", "default", "--quota", "40")
        await trilith(*move)
        await trilith("mv", "-r", "default/a", "default/z")  # within a full quota


async def test_a_clone_that_does_not_fit_the_quota_of_its_owner_is_not_begun(monkeypatch):
    async with with_steward(monkeypatch) as (_, site):
        cluster = site.cluster
        user = (await cluster.call("POST", "/users", b'{"name": "ann"}', app=cluster.apps.operator)).json
        key = {"authorization": f"Bearer {user['access_key']}:{user['secret_key']}"}
        await cluster.apps.meta.commit(SetQuota("user", "ann", None, 5), deadline=trio.current_time() + TIMEOUT_S)
        for path in ("", "/objects/a", "/objects/b", "/objects/c"):
            await site.done("PUT", f"/buckets/own{path}", key=key)
        answer = await site.send("POST", "/buckets/own/jobs", {"kind": "clone", "into": "new"}, key)
        assert answer.json["code"] == "QuotaExceeded"
        assert (await site.send("GET", "/buckets/new")).status == 404


async def test_a_plan_knows_that_single_copies_cannot_move_into_a_safer_bucket(monkeypatch):
    async with with_steward(monkeypatch) as (trilith, site):
        await trilith("bucket", "set", "photos", "--copies", "1")
        await site.put("a/x", data=bytes(5000))
        assert "a/x: NotDurable" in (await trilith("mv", "-r", "photos/a", "default/a", "--plan")).stdout
