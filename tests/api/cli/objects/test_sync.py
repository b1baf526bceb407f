"""`trilith sync` and `put -r`: what is transferred, and what is not."""

import errno
import json
import os
import shutil
from pathlib import Path

import pytest

from api.cli.objects import equal_files
from api.cli.objects import sync as module
from cluster.host_files import BACKUP_FOLDER
from tests.api.cli.served import commands
from tests.replicas import replicas_below
from trilith._client.http import HttpClient
from trilith._protocol.schema import ObjectEntry


@pytest.fixture(autouse=True)
def state(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder of the command's own files."""
    folder = tmp_path_factory.mktemp("state")
    monkeypatch.setenv("XDG_STATE_HOME", str(folder))
    return folder


@pytest.fixture
def compared(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The names of the files that are read for a comparison."""
    found: list[str] = []
    has_bytes_of = module.comparison.has_same_content

    def noting(client: HttpClient, bucket: str, entry: ObjectEntry, file: Path) -> bool:
        found.append(file.name)
        return has_bytes_of(client, bucket, entry, file)

    monkeypatch.setattr(module.comparison, "has_same_content", noting)
    return found


def make_tree(folder: Path) -> Path:
    """A folder with two files."""
    (folder / "deep").mkdir(parents=True)
    (folder / "a.txt").write_text("one")
    (folder / "deep" / "b ü.txt").write_text("two" * 5000)  # not stored inline
    return folder


def corrupt_chunks(folder: Path) -> None:
    """Overwrite all replicas of all chunks of 15,000 bytes with zeros."""
    replicas = [replica for replica in replicas_below(folder) if len(replica.read_bytes()) >= 15_000]
    for replica in replicas:
        replica.zero()
    assert len(replicas) >= 2


async def test_a_folder_and_a_prefix_are_made_equal_both_ways(tmp_path: Path) -> None:
    tree, back = make_tree(tmp_path / "tree"), tmp_path / "back"
    async with commands() as (trilith, cluster):

        async def changes(*words: str) -> list[tuple[str, str]]:
            facts = json.loads((await trilith("sync", *words, "--json")).stdout)
            assert facts["failed"] == []
            return [(each["action"], Path(each["name"]).name) for each in facts["changes"]]

        await trilith("mb", "box")
        up = (str(tree), "box/in")
        assert await changes(*up, "--dry-run") == [("store", "a.txt"), ("store", "b ü.txt")]
        assert json.loads((await trilith("ls", "-r", "box", "--json")).stdout)["objects"] == []
        assert len(await changes(*up)) == 2
        assert await changes(*up) == await changes(*up, "--checksum") == []

        (tree / "a.txt").write_text("ONE")  # the same size
        os.utime(tree / "a.txt", (1, 1))  # an old time does not hide the change
        (tree / "deep" / "b ü.txt").unlink()
        assert await changes(*up) == [("store", "a.txt")]
        assert await changes(*up, "--delete", "-n") == await changes(*up, "--delete") == [("delete", "b ü.txt")]

        (tree / "link").symlink_to("unmounted")
        await trilith("put", str(tree / "a.txt"), "box/in/link")
        assert (await cluster.call("PUT", "/buckets/box/objects/in/folder/", b"")).status == 201
        assert await changes(*up, "--delete") == []
        await trilith("rm", "box/in/link")

        down = ("box/in", str(back))
        assert await changes(*down) == [("fetch", "a.txt")]
        assert (back / "a.txt").read_text() == "ONE"
        assert await changes(*down) == []
        (back / "a.txt").write_text("two")
        (back / "more").mkdir()
        (back / "more" / "c").touch()
        assert await changes(*down, "--delete") == [("fetch", "a.txt"), ("delete", "c")]
        assert [path.name for path in back.iterdir()] == ["a.txt"]

        await trilith("get", "-r", "box/in/", str(tmp_path / "got"))
        (tree / "a.txt").unlink()
        assert "not mounted" in (await trilith("sync", *up, "--delete", code=1)).stderr
        assert "nothing was deleted" in (await trilith("sync", "box/none", str(back), "--delete", code=3)).stderr
        assert (await trilith("cat", "box/in/a.txt")).stdout == "ONE"


async def test_objects_below_what_is_left_out_are_not_deleted(tmp_path: Path) -> None:
    tree = make_tree(tmp_path / "tree")
    (tree / "disk").symlink_to(tmp_path / "unmounted")
    (tree / "deep" / "linked").symlink_to(make_tree(tmp_path / "mounted"))
    os.mkfifo(tree / "pipe")
    async with commands() as (trilith, cluster):
        for key in ("disk/f", "disk/g/h", "deep/linked/f", "pipe", "disk2/f"):
            await cluster.put(f"/objects/in/{key}", b"x")
        done = await trilith("sync", str(tree), "default/in", "--delete")
    assert [line for line in done.stdout.splitlines() if "deleted" in line] == ["deleted default/in/disk2/f 1 B"]


async def test_an_unreadable_folder_does_not_count_as_empty(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tree, scandir = make_tree(tmp_path / "tree"), os.scandir

    def refusing(path: str) -> object:  # root can read a folder of any mode
        if str(path) == str(tree / "deep"):
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return scandir(path)

    async with commands() as (trilith, _):
        await trilith("sync", str(tree), "default/in")
        with monkeypatch.context() as patch:
            patch.setattr(os, "scandir", refusing)
            assert "Permission denied" in (await trilith("sync", str(tree), "default/in", "--delete", code=1)).stderr
            done = await trilith("sync", "default/in", str(tree), "--delete")
    assert done.stderr == f"left out: {tree}/deep (Permission denied)\n0 changed, 2 unchanged\n"


async def test_a_file_whose_status_cannot_be_read_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tree, stat = make_tree(tmp_path / "tree"), os.stat

    def refusing(path: str, **options: bool) -> object:  # as in a folder with the mode 0o444
        if str(path) == str(tree / "a.txt"):
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return stat(path, **options)

    async with commands() as (trilith, _):
        monkeypatch.setattr(os, "stat", refusing)
        for command in (("sync",), ("cp", "-r")):
            assert "a.txt: CannotRead" in (await trilith(*command, str(tree), "s3://default/in", code=8)).stderr


async def test_a_download_keeps_links_and_the_files_that_it_fetched_through_them(tmp_path: Path) -> None:
    tree, disk = make_tree(tmp_path / "tree"), make_tree(tmp_path / "disk")
    for name, target in {"disk": disk, "inner": "deep", "file": "a.txt", "broken": "unmounted"}.items():
        (tree / name).symlink_to(target)
    keys, down = ("disk/f", "inner/f", "file"), ("sync", "default/in", str(tree), "--delete")
    async with commands() as (trilith, cluster):
        for key in keys:
            await cluster.put(f"/objects/in/{key}", b"x")
        assert (await trilith(*down)).stdout.count("deleted") == 1
        assert not (tree / "deep" / "b ü.txt").exists()
        assert "0 changed, 3 unchanged" in (await trilith(*down)).stderr
        assert [(tree / key).read_text() for key in (*keys, "disk/a.txt")] == ["x", "x", "x", "one"]
        shutil.rmtree(disk)
        assert "in/disk/f: NotAFolder" in (await trilith(*down, code=8)).stderr
        assert not disk.exists()


@pytest.mark.parametrize("words", [("get", "-r"), ("sync", "--delete")])
async def test_keys_that_cannot_be_files_do_not_stop_the_others(tmp_path: Path, words: tuple[str, ...]) -> None:
    tree = make_tree(tmp_path / "tree")
    bad = dict.fromkeys(("../out", "b//c", "n" * 256, "x"), "UnsafeKey") | {"a.txt/f": "NotAFolder", "deep": "NotAFile"}
    async with commands() as (trilith, cluster):
        for key in (*bad, "x/y", "z"):
            await cluster.put(f"/objects/in/{key.replace('/', '%2F')}", b"x")
        done = await trilith(*words, "default/in/", str(tree), "--json", code=8)
    assert {each["name"].removeprefix("in/"): each["code"] for each in json.loads(done.stdout)["failed"]} == bad
    assert "in/x: UnsafeKey" in done.stderr
    assert {path.name for path in tree.parent.rglob("*") if path.is_file()} == {"a.txt", "b ü.txt", "y", "z"}


@pytest.mark.parametrize("words", [("put", "-r"), ("sync", "--delete")])
async def test_files_that_cannot_be_keys_do_not_stop_the_others(tmp_path: Path, words: tuple[str, ...]) -> None:
    tree = make_tree(tmp_path / "tree")
    long = tree.joinpath(*["d" * 250] * 5)
    for file in (tree / os.fsdecode(b"\xff"), tree / os.fsdecode(b"a\xfe") / "f", long):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("x")
    async with commands() as (trilith, _):
        assert "3 could not be transferred" in (await trilith(*words, str(tree), "default", code=8)).stderr
        assert (await trilith("find", "default")).stdout == "default/a.txt\ndefault/deep/b ü.txt\n"
        failed = json.loads((await trilith(*words, str(tree), "default", "--json", code=8)).stdout)["failed"]
    assert {each["name"]: each["code"] for each in failed} == {
        rf"{tree}/\xff": "InvalidKey",
        rf"{tree}/a\xfe/f": "InvalidKey",
        str(long): "KeyTooLong",
    }


async def test_a_prefix_without_objects_is_an_error_and_an_empty_bucket_is_none(tmp_path: Path) -> None:
    out = str(tmp_path / "out")
    async with commands() as (trilith, cluster):
        for words, target in ((("get", "-r"), out), (("sync",), out), (("cp", "-r"), "default/copy")):
            await trilith(*words, "default", target)
            done = await trilith(*words, "default/nothing", target, code=3)
            assert "no objects below default/nothing" in done.stderr
        for key in ("one.txt", "empty/"):
            await cluster.put(f"/objects/{key}", b"")
        assert "default/one.txt is one object" in (await trilith("sync", "default/one.txt", out, code=3)).stderr
        await trilith("sync", "default/empty", out)
        await trilith("get", "-r", "default/empty/", out)


async def test_get_of_a_folder_of_keys_names_the_option_for_it(tmp_path: Path) -> None:
    async with commands() as (trilith, cluster):
        await cluster.put("/objects/folder/a", b"x")
        for name, code in (("default/folder", 3), ("default/folder/", 1), ("default", 2)):
            assert " -r" in (await trilith("get", name, str(tmp_path), code=code)).stderr
        assert " -r" in (await trilith("get", "default/folder/", str(tmp_path / "file"), code=3)).stderr
        assert " -r" not in (await trilith("get", "default/fold", str(tmp_path), code=3)).stderr


async def test_a_file_that_changes_during_a_long_upload_is_stored_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tree = make_tree(tmp_path / "tree")
    stored: list[str] = []

    def put_file(_access: object, _client: object, file: Path, *_: object) -> dict[str, str]:
        stored.append(file.name)
        if (file.name == "a.txt" and stored.count("a.txt") == 1) or file.name != "a.txt":
            file.write_text(f"{len(stored)}")
        return {"etag": "e"}

    monkeypatch.setattr(module, "LONG_UPLOAD_S", 0)  # each upload is a long one
    monkeypatch.setattr(module.multipart, "put_file", put_file)
    async with commands() as (trilith, _):
        done = await trilith("sync", str(tree), "default", code=8)
    assert sorted(stored) == ["a.txt"] * 2 + ["b ü.txt"] * 3
    assert "changed during every upload attempt" in done.stderr


async def test_a_backup_replaces_a_newer_object_of_the_same_size(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    created_s = module._object_creation_time_s
    # All files are an hour older.
    monkeypatch.setattr(module, "_object_creation_time_s", lambda entry: created_s(entry) + 3600)
    async with commands() as (trilith, cluster):
        await cluster.put("/objects/a", b"good")
        await trilith("sync", "--delete", "default", str(tmp_path))
        await cluster.put("/objects/a", b"evil")
        assert "1 changed" in (await trilith("sync", str(tmp_path), "default")).stderr
        assert (await trilith("cat", "default/a")).stdout == "good"


async def test_a_file_is_read_again_only_if_it_or_its_object_has_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, compared: list[str], state: Path
) -> None:
    tree = make_tree(tmp_path / "tree")
    monkeypatch.setattr(equal_files, "UNCHANGED_S_MIN", -60)  # as if the files had changed minutes ago
    async with commands() as (trilith, cluster):

        async def run(*more: str) -> tuple[int, list[str]]:
            compared.clear()
            done = await trilith("sync", str(tree), "default/in", "--json", *more)
            return len(json.loads(done.stdout)["changes"]), sorted(compared)

        assert [await run(), await run()] == [(2, []), (0, [])]
        await cluster.put("/objects/in/a.txt", b"ONE")
        assert [await run(), await run()] == [(1, ["a.txt"]), (0, [])]
        before = (tree / "a.txt").stat()
        (tree / "a.txt").write_text("two")
        os.utime(tree / "a.txt", ns=(before.st_atime_ns, before.st_mtime_ns))
        assert await run() == (1, ["a.txt"])
        both = (0, ["a.txt", "b ü.txt"])
        assert await run("--checksum") == both
        (cache,) = (state / "trilith" / "synced").iterdir()
        cache.write_bytes(b"damaged")
        assert [await run("--dry-run"), await run(), await run()] == [both, both, (0, [])]


async def test_an_edit_that_keeps_the_size_and_time_of_a_downloaded_file_is_uploaded(tmp_path: Path) -> None:
    async with commands() as (trilith, cluster):
        await cluster.put("/objects/in/a.txt", b"one")
        await trilith("sync", "s3://default/in", str(tmp_path / "tree"))
        before = (file := tmp_path / "tree/a.txt").stat()
        file.write_text("two")
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
        await trilith("sync", str(tmp_path / "tree"), "s3://default/in")
        assert (await cluster.get("/objects/in/a.txt")).body == b"two"


async def test_a_file_that_has_just_changed_is_not_remembered(tmp_path: Path, compared: list[str]) -> None:
    (tmp_path / "a").write_text("one")
    async with commands() as (trilith, _):
        for _ in range(2):
            await trilith("sync", str(tmp_path), "default")
    assert compared == ["a"]


async def test_an_unreadable_object_does_not_stop_the_others(tmp_path: Path) -> None:
    tree, back = make_tree(tmp_path / "tree"), tmp_path / "back"
    (tree / "z.txt").write_text("last")
    async with commands() as (trilith, cluster):
        await trilith("put", "-r", str(tree), "default/in")
        await cluster.wait_for_copies("in/deep/b ü.txt", 3)  # the response needs only two
        corrupt_chunks(Path(cluster.config.base))
        for words in (("get", "-r", "default/in/"), ("sync", "default/in")):
            done = await trilith(*words, str(back), code=8)
            assert "fetched" in done.stdout
            assert "1 could not be transferred:\n  in/deep/b ü.txt: " in done.stderr
            assert sorted(path.name for path in back.glob("**/*.txt")) == ["a.txt", "z.txt"]
            shutil.rmtree(back)
        failed = json.loads((await trilith("get", "-r", "default/in/", str(back), "--json", code=8)).stdout)["failed"]
        assert [each["name"] for each in failed] == ["in/deep/b ü.txt"]


async def test_put_leaves_out_files_that_are_stored_already(tmp_path: Path) -> None:
    tree = make_tree(tmp_path / "tree")
    put = ("put", "-r", str(tree), "default/in")
    async with commands() as (trilith, _):
        assert (await trilith(*put)).stdout.count("stored ") == 2
        again = await trilith(*put)
        assert (again.stdout, again.stderr) == ("", "skipped, because already stored: 2\n")
        assert len(json.loads((await trilith(*put, "--json")).stdout)["unchanged"]) == 2
        assert (await trilith(*put, "--content-type", "x/y")).stdout.count("stored ") == 2
        (tree / "a.txt").write_text("two")
        assert "in/a.txt" in (await trilith(*put, "--content-type", "x/y")).stdout


@pytest.mark.parametrize(
    ("source", "target", "upload"),
    [
        ("tree", "box/in", True),
        ("box/in", "tree", False),
        ("./new", "box", True),
        ("box", "./new", False),
        ("box", ".", False),
        ("tree", "s3://tree", True),
        ("s3://tree", "tree", False),
        ("nothing", "box", None),
        ("tree", "tree", None),
        ("./a", "/b", None),
    ],
)
def test_which_side_is_the_folder(
    source: str, target: str, upload: bool | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("tree").mkdir()
    if upload is None:
        with pytest.raises(module.click.UsageError, match=r"write \./FOLDER"):
            module._classify_arguments(source, target)
    else:
        assert module._classify_arguments(source, target) == (["folder", "bucket"] if upload else ["bucket", "folder"])


async def test_objects_are_found_and_counted(tmp_path: Path) -> None:
    tree = make_tree(tmp_path / "tree")
    async with commands() as (trilith, _):
        await trilith("put", "-r", str(tree), "default/in")
        for words, keys in (
            ((), ["in/a.txt", "in/deep/b ü.txt"]),
            (("--match", "a.*"), ["in/a.txt"]),
            (("--path", "*/deep/*"), ["in/deep/b ü.txt"]),
            (("--larger", "3"), ["in/deep/b ü.txt"]),
            (("--smaller", "4"), ["in/a.txt"]),
            (("--older", "1d"), []),
            (("--newer", "1d", "--match", "b*"), ["in/deep/b ü.txt"]),
        ):
            assert (await trilith("find", "default", *words)).stdout.splitlines() == [f"default/{key}" for key in keys]
        found = json.loads((await trilith("find", "default/in/d", "--partial-name", "--json")).stdout)["objects"]
        assert [entry["size"] for entry in found] == [15_000]
        facts = json.loads((await trilith("du", "default/in/", "--json")).stdout)
        assert facts["total"] == {"objects": 2, "bytes": 15_003}
        assert [each["name"] for each in facts["usage"]] == ["default/in/a.txt", "default/in/deep/"]
        assert [line.split() for line in (await trilith("du")).stdout.splitlines()] == [
            ["14.7", "KiB", "2", "default"],
            ["14.7", "KiB", "2", "total"],
        ]


async def test_two_buckets_are_synchronized(tmp_path):
    tree = make_tree(tmp_path / "tree")
    async with commands() as (trilith, _):

        async def changes(*words, code=0):
            done = await trilith("sync", "s3://default/from", "s3://other/to", "--json", *words, code=code)
            return [(one["action"], one["name"]) for one in json.loads(done.stdout).get("changes", ())]

        await trilith("bucket", "add", "other")
        for key in ("to/a.txt", "to/extra", "to/kept.tmp", f"to/{BACKUP_FOLDER}/pack", "to-sibling"):
            await trilith("put", __file__, f"other/{key}")
        assert await changes("--delete", code=3) == []
        await trilith("put", str(tree / "a.txt"), "default/from/a.txt")
        await trilith("put", __file__, "default/from/secret", "--key", "default")
        expected = [("copy", "other/to/a.txt"), ("copy", "other/to/secret"), ("delete", "other/to/extra")]
        for more in (["--plan"], []):
            assert await changes("--delete", "--exclude", "*.tmp", *more) == expected
        assert await changes("--delete", "--exclude", "*.tmp") == []
        assert (await trilith("cat", "other/to/a.txt")).stdout == (tree / "a.txt").read_text()
        assert "SSE-KMS" in (await trilith("stat", "other/to/secret")).stdout
        assert "overlap" in (await trilith("sync", "s3://other", "s3://other/to", "--delete", code=2)).stderr
