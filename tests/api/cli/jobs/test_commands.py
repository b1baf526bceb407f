"""`trilith bucket restore`, `bucket clone`, `mv` and `job`."""

import json
import shlex

import pytest

from tests.api.cli.jobs.running import with_steward


@pytest.mark.slow
async def test_a_restore_shows_its_plan_asks_and_prints_how_to_undo_it(monkeypatch):
    async with with_steward(monkeypatch) as (trilith, site):
        await site.put("my%20a/changed", "my%20a/deleted", "my%20a/equal", "other")
        await site.snapshot()
        await site.put("my%20a/changed", "my%20a/new%1B", "other", data=b"bad")
        await site.delete("my%20a/deleted")
        restore = ("bucket", "restore", "photos", "--to", "good", "--prefix", "my a/")
        counts = "1 created, 1 replaced (8 B), 1 deleted, 1 unchanged"
        assert (await trilith(*restore, "--plan")).stdout.splitlines() == [
            "replace my a/changed",
            "create  my a/deleted",
            "delete  my a/new\\x1b",
            f"nothing was changed; the plan is: {counts}",
        ]
        assert "This deletes 1 key that did not exist then" in (await trilith(*restore, code=1)).stderr
        undo, result = (await trilith(*restore, "--yes")).stdout.splitlines()
        assert result == f"restore of photos/my a/ at good: done, {counts}"
        assert (await trilith(*restore)).stdout == "nothing to restore: 3 unchanged\n"
        mistyped = await trilith(*restore[:-1], "my b/", "--yes", code=3)
        assert "no key of the bucket 'photos' begins with 'my b/', either now or" in mistyped.stderr
        await trilith(*restore[:-1], "my b/", "--plan", code=3)
        await trilith("bucket", "clone", "photos", "empty", "--prefix", "my b/", code=3)
        await trilith("stat", "empty", code=3)
        assert (await trilith("bucket", "snapshots", "photos")).stdout.count("\nbefore-restore-") == 1
        assert [(await trilith("cat", f"photos/{key}")).stdout for key in ("my a/changed", "other")] == ["good", "bad"]
        await trilith(*shlex.split(undo.partition(": trilith ")[2]), "--yes")
        assert (await trilith("cat", "photos/my a/changed")).stdout == "bad"


async def test_a_clone_is_listed_followed_and_cancelled(monkeypatch):
    async with with_steward(monkeypatch) as (trilith, site):
        await site.put("a", "b", "c")
        async with site.steward:
            ids = [
                str(json.loads((await trilith("bucket", "clone", "photos", name, "--no-wait", "--json")).stdout)["id"])
                for name in ("first", "second")
            ]
            listed = (await trilith("job", "list")).stdout.splitlines()
            assert [(line.split()[1], "running" in line) for line in listed] == [(ids[0], True), (ids[1], True)]
            assert "cancelled" in (await trilith("job", "cancel", "photos", ids[1])).stdout
        assert (await trilith("job", "wait", "photos", ids[0])).stdout.endswith("to first/: done, 3 created (12 B)\n")
        await trilith("job", "wait", "second", ids[1], code=8)
        await trilith("job", "show", "photos", "1", code=3)
        assert await site.contents("/buckets/first") == await site.contents()
        assert (await site.done("GET", "/snapshots"))["snapshots"] == []


@pytest.mark.slow
async def test_objects_and_folders_are_moved(monkeypatch):
    async with with_steward(monkeypatch) as (trilith, site):
        await site.put("a/1", "a/2", "a/3", "ab", "cat")
        assert (await trilith("mv", "photos/cat", "photos/pets/")).stdout == "moved photos/cat to photos/pets/cat\n"
        assert "--overwrite" in (await trilith("mv", "photos/ab", "photos/pets/cat", code=1)).stderr
        assert "--recursive" in (await trilith("mv", "photos/a", "photos/dog", code=3)).stderr
        await trilith("mv", "photos/a/", "photos/b/", code=2)
        await trilith("mv", "photos/ab", "s3://photos/ab", code=2)
        assert "would move photos/ab to photos/c" in (await trilith("mv", "photos/ab", "photos/c", "--dry-run")).stdout
        await trilith("mv", "photos/c", "photos/d", "--plan", code=3)
        await trilith("mv", "photos/ab", "none/d", "--plan", code=3)
        await site.put("taken")
        assert "--overwrite" in (await trilith("mv", "photos/ab", "photos/taken", "--plan", code=1)).stderr
        await trilith("rm", "photos/taken")
        await trilith("mv", "-r", "photos/a", "photos/a/b", code=1)
        await trilith("mv", "-r", "photos/none", "photos/b", code=3)
        assert "3 created" in (await trilith("mv", "-r", "photos/a", "photos/z", "--plan")).stdout
        moved = await trilith("mv", "-r", "photos/a", "photos/z")
        assert moved.stdout == "rename of photos/a/ to photos/z/: done, 3 moved (12 B)\n"
        await trilith("mv", "-r", "photos/z", "default")
        await trilith("mv", "photos/ab", "default/1", "--overwrite")
        assert ([*await site.contents()], [*await site.contents("/buckets/default")]) == (["pets/cat"], [*"123"])
