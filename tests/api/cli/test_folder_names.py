"""No command takes the siblings of a folder's name, unless it is asked to."""

import json

import pytest

from tests.api.cli.jobs.running import with_steward
from tests.api.cli.listed import listed_commands, listed_options

FOLDER = ["logs/a", "logs/b/c"]
SIBLINGS = ["logs-2026/a", "logs.txt", "logs2"]


async def keys_of(trilith, *arguments):
    return [one["key"] for one in json.loads((await trilith(*arguments, "--json")).stdout)["objects"]]


async def test_commands_on_objects_leave_the_siblings_alone(monkeypatch, tmp_path):
    async with with_steward(monkeypatch) as (trilith, site):
        await trilith("bucket", "set", "photos", "--feed")
        await site.put(*FOLDER, *SIBLINGS)
        for command in (("ls", "-r"), ("find",)):
            assert await keys_of(trilith, *command, "photos/logs") == FOLDER
            assert await keys_of(trilith, *command, "photos/logs.txt") == ["logs.txt"]
            assert await keys_of(trilith, *command, "photos/log", "--partial-name") == sorted(FOLDER + SIBLINGS)
        assert (await trilith("ls", "photos/logs")).stdout.split() == ["logs/"]
        assert json.loads((await trilith("du", "photos/logs", "--json")).stdout)["total"]["objects"] == 2
        watched = await trilith("watch", "photos/logs", "--since", "start", "--no-wait", "--json")
        assert sorted(json.loads(line)["key"] for line in watched.stdout.splitlines()) == FOLDER

        await trilith("get", "-r", "photos/logs", str(tmp_path / "got"))
        assert [path.name for path in (tmp_path / "got").iterdir()] == ["logs"]
        await trilith("cp", "-r", "s3://photos/logs", "s3://photos/copy")
        assert await keys_of(trilith, "ls", "-r", "photos/copy") == [f"copy/{key}" for key in FOLDER]

        await site.put("logs")
        planned = await trilith("rm", "-r", "s3://photos/logs", "--plan")
        assert planned.stdout.splitlines() == [f"would delete photos/{key}" for key in ("logs", *FOLDER)]
        assert await keys_of(trilith, "ls", "-r", "photos/logs") == ["logs", *FOLDER]
        await trilith("rm", "-r", "s3://photos/logs")
        for command in (
            "rm -r NAME",
            "ls NAME",
            "ls NAME --versions",
            "du NAME",
            "find NAME",
            "thaw -r NAME",
            "lock hold -r NAME",
            "cp -r NAME s3://photos/copy",
            f"get -r NAME {tmp_path}",
            "watch s3://photos/log --since start --no-wait",
        ):
            refused = await trilith(*command.replace("NAME", "s3://photos/logs").split(), code=1)
            assert "add --partial-name" in refused.stderr
        await trilith("rm", "-r", "photos/logs/")
        await trilith("rm", "photos/logs", "--partial-name", code=2)
        assert await keys_of(trilith, "ls", "-r", "photos/l", "--partial-name") == SIBLINGS
        await trilith("rm", "-r", "photos/logs", "--partial-name")
        assert await keys_of(trilith, "ls", "-r", "photos/l", "--partial-name") == []


async def test_a_restore_and_a_clone_leave_the_siblings_alone(monkeypatch):
    async with with_steward(monkeypatch) as (trilith, site):
        await site.put(*FOLDER, *SIBLINGS, "note")
        await site.snapshot()
        await site.delete(*FOLDER, "note")
        await site.put(*SIBLINGS, "logs3", "note.bak", data=b"new")
        restore = ("bucket", "restore", "photos", "--to", "good", "--yes", "--prefix")
        assert (await trilith("bucket", "diff", "photos", "good", "--prefix", "logs")).stdout.endswith("\n2 deleted\n")
        for name in ("log", "note"):
            assert "add --partial-name" in (await trilith(*restore, name, code=1)).stderr
        assert "--prefix logs/\n" in (await trilith(*restore, "logs")).stdout
        assert (await trilith("bucket", "diff", "photos", "good", "--prefix", "logs")).stdout == "no differences\n"
        assert [(await trilith("cat", f"photos/{key}")).stdout for key in (*SIBLINGS, "logs3")] == ["new"] * 4
        assert "1 deleted" in (await trilith(*restore, "note.bak")).stdout
        assert "1 created" in (await trilith(*restore, "note")).stdout
        await trilith("bucket", "clone", "photos", "twin", "--prefix", "logs")
        assert await keys_of(trilith, "ls", "-r", "twin") == FOLDER
        assert "--prefix log --partial-name\n" in (await trilith(*restore, "log", "--partial-name")).stdout
        assert (await trilith("cat", "photos/logs.txt")).stdout == "good"


async def test_a_rule_for_a_name_without_a_slash_is_refused(monkeypatch):
    async with with_steward(monkeypatch) as (trilith, _):
        for command in (
            "lifecycle set photos --expire-days 1 --prefix logs",
            "replication add photos far --prefix logs",
            "notification add photos hook --prefix logs",
            "inventory add photos/logs photos/reports all",
        ):
            assert "write 'logs/' for the folder" in (await trilith(*command.split(), code=1)).stderr
        done = await trilith("lifecycle", "set", "photos", "--expire-days", "1", "--prefix", "log-", "--partial-name")
        assert "log-*" in done.stdout


@pytest.mark.parametrize("option", ["--prefix", "--recursive"])
def test_each_command_that_selects_keys_offers_partial_names(option):
    always_folders = {"put", "mv", "bucket remove"}
    lacking = {
        name
        for name, command in listed_commands().items()
        if option in (options := listed_options(command)) and "--partial-name" not in options
    }
    assert lacking <= always_folders
