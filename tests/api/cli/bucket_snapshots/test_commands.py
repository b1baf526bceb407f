"""The commands for snapshots, the history and differences."""

import json
import re

import pytest

from tests.api.cli.served import commands
from tests.api.operator.administrators import root_of
from tests.api.protocols.rest.bucket_snapshots.snapshot_calls import B, now


async def test_snapshots_are_taken_listed_compared_and_removed():
    async with commands() as (trilith, cluster):
        await trilith("bucket", "add", "photos")
        assert (await trilith("bucket", "snapshots", "photos")).stdout == "no snapshots\n"
        for key in ("changed", "deleted"):
            await cluster.put(f"{B}/objects/{key}", b"12345")
        alias = json.loads((await trilith("bucket", "snapshot", "photos", "2h", "--json")).stdout)["alias"]
        assert alias.endswith("-s3alias")
        for key in ("changed", "added%1B"):
            await cluster.put(f"{B}/objects/{key}", b"new")
        await trilith("rm", "photos/deleted")

        assert (await trilith("cat", f"{alias}/deleted")).stdout == "12345"
        assert (await trilith("bucket", "alias", "photos", "2h")).stdout == f"{alias}\n", "a label wins over a time"
        _, row, kept = (await trilith("bucket", "snapshots", "photos")).stdout.splitlines()
        assert re.split(" {2,}", row)[2:] == ["2", "10 B", "10 B", alias]
        assert kept == "preserved by 1 snapshot: 2 previous objects, 10 B"
        assert f"  {kept}\n" in (await trilith("bucket", "show", "photos")).stdout
        lines = (await trilith("bucket", "diff", "photos", "2h")).stdout.splitlines()
        assert lines == ["added    added\\x1b", "changed  changed", "deleted  deleted", "1 added, 1 changed, 1 deleted"]
        found = json.loads(
            (await trilith("bucket", "diff", "photos", "2h", "--prefix", "del", "--partial-name", "--json")).stdout
        )
        assert [(one["key"], one["new"]) for one in found["differences"]] == [("deleted", None)]
        assert (await trilith("bucket", "diff", "photos", "2h", "2h")).stdout == "no differences\n"

        assert "its newest snapshots are '2h'" in (await trilith("bucket", "diff", "photos", "monday", code=3)).stderr
        assert "bucket snapshots NAME" in (await trilith("bucket", "snapshot", "list", "photos", code=2)).stderr
        for label in ("", "..", "a/b"):
            assert (
                "has no snapshot" in (await trilith("bucket", "snapshot", "photos", label, "--remove", code=3)).stderr
            )
        assert (await trilith("job", "list")).stderr == "no jobs\n"
        await trilith("bucket", "snapshot", "photos", "2h", "--remove")
        await trilith("bucket", "snapshot", "photos", "2h", "--remove", code=3)


async def test_the_history_and_the_schedules_are_set_and_a_time_is_read():
    async with commands() as (trilith, cluster):
        await trilith("bucket", "add", "photos")
        line = "bucket set photos --history 7d --snapshot-every 1h --keep 24 --snapshot-every 2w --keep 3"
        schedules = ["a snapshot every hour, keeping 24", "a snapshot every 14 days, keeping 3"]
        assert (await trilith(*line.split())).stdout.split("\n  ") == ["photos", *schedules, "history 7 days\n"]
        moment = await now(cluster)
        await cluster.put(f"{B}/objects/a")
        found = await trilith("bucket", "diff", "photos", moment.replace("T", " ").replace("Z", " UTC"))
        assert found.stdout == "added    a\n1 added\n"
        assert found.stderr.endswith(f" UTC is {moment}\n")
        assert "history that begins at" in (await trilith("bucket", "alias", "photos", "2h ago", code=3)).stderr
        assert "is a whole day" in (await trilith("bucket", "alias", "photos", "yesterday", code=1)).stderr
        assert "such as" in (await trilith("bucket", "alias", "photos", "last night", code=1)).stderr

        for wrong in ("--snapshot-every 1h", "--keep 3", "--snapshot-every none --keep 1", "--history 7"):
            await trilith("bucket", "set", "photos", *wrong.split(), code=2)
        assert (await trilith("bucket", "snapshots", "photos")).stdout.splitlines()[:2] == schedules
        off = await trilith("bucket", "set", "photos", "--history", "none", "--snapshot-every", "none")
        assert off.stdout == "photos\n  no snapshot schedule\n  history off\n"
        past = (await cluster.get(f"{B}/snapshots")).json
        assert (past["history"], past["schedules"]) == (None, [])


async def test_a_key_is_erased_only_after_a_confirmation():
    async with commands() as (trilith, cluster):
        await trilith("bucket", "add", "photos")
        await cluster.put(f"{B}/objects/ann", b"private")
        await trilith("bucket", "snapshot", "photos", "monday")
        assert "trilith rm" in (await trilith("bucket", "erase", "photos", "ann", "--yes", code=1)).stderr
        await trilith("rm", "photos/ann")
        assert "NotConfirmed" in (await trilith("bucket", "erase", "photos", "ann", code=1)).stderr
        assert (
            await trilith("bucket", "erase", "photos", "ann", "--yes")
        ).stdout == "erased 1 previous version of ann\n"
        assert "nothing to erase" in (await trilith("bucket", "erase", "photos", "ann", "--yes")).stdout


@pytest.mark.exhaustive
async def test_a_bucket_with_a_past_is_removed_only_by_force():
    async with commands(stewards=1) as (trilith, cluster):
        await cluster.start("steward-1")
        await trilith("bucket", "add", "photos")
        await trilith("bucket", "set", "photos", "--history", "1d", "--snapshot-every", "1h", "--keep", "1")
        for number in range(300):  # more than the deletion of a bucket frees by itself
            await cluster.put(f"{B}/objects/a", b"%d" % number)
        await trilith("bucket", "snapshot", "photos", "monday")
        alias = (await trilith("bucket", "alias", "photos", "monday")).stdout.strip()
        assert "read-only" in (await trilith("bucket", "remove", alias, "-r", "--force", code=4)).stderr
        await trilith("bucket", "remove", "photos", "--force", code=2)
        assert "nothing was deleted" in (await trilith("bucket", "remove", "photos", "-r", code=1)).stderr
        user = {"name": "app", "buckets": ["photos"], "rights": ["all", "past"]}
        made = (await (await root_of(cluster)).operate("POST", "/users", user)).json
        key = {"AWS_ACCESS_KEY_ID": made["access_key"], "AWS_SECRET_ACCESS_KEY": made["secret_key"]}
        await trilith("bucket", "remove", "photos", "-r", "--force", code=4, **key)
        assert (await trilith("cat", "photos/a")).stdout == "299"
        await trilith("bucket", "remove", "photos", "-r", "--force")
        assert (await cluster.get(B)).status == 404
