"""`trilith cp` tells files from objects, and the verbs of `trilith bucket`."""

from tests.api.cli.served import commands


async def test_cp_uploads_downloads_and_copies(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "trip").mkdir()
    (tmp_path / "trip/a.txt").write_text("a")
    (tmp_path / "cat.jpg").write_text("cat")
    async with commands() as (trilith, _):
        await trilith("bucket", "add", "photos")
        for line, said in (
            ("cat.jpg photos", "stored photos/cat.jpg "),
            ("./cat.jpg s3://photos/2/", "stored photos/2/cat.jpg "),
            ("trip/a.txt photos/b.txt", "stored photos/b.txt "),
            ("-r trip photos/trip", "stored photos/trip/a.txt "),
            ("photos/cat.jpg default", "copied photos/cat.jpg to default/cat.jpg"),
            ("photos/cat.jpg copy.jpg", "fetched copy.jpg "),
            ("photos/cat.jpg trip/", "fetched trip/cat.jpg "),
            ("s3://photos/cat.jpg plain", "fetched plain "),
            ("-r photos/trip/ ./back", "fetched back/a.txt "),
            ("photos/b.txt -", "a"),
        ):
            done = await trilith("cp", *line.split())
            assert (done.stdout[: len(said)], done.stderr) == (said, ""), line
        assert [(tmp_path / name).read_text() for name in ("copy.jpg", "plain", "back/a.txt")] == ["cat", "cat", "a"]

        (tmp_path / "photos").mkdir()
        (tmp_path / "photos/cat.jpg").write_text("another cat")
        await trilith("cp", "s3://photos/cat.jpg", "default/both")
        assert (await trilith("cat", "default/both")).stdout == "cat"

        for line, code, said in (
            ("photos/cat.jpg default/both", 2, "write ./photos/cat.jpg or s3://photos/cat.jpg"),
            ("default/both photos/cat.jpg", 2, "write ./photos/cat.jpg or s3://photos/cat.jpg"),
            ("./cat.jpg ./other", 2, "both files"),
            ("dog.jpg photos", 3, "no bucket 'dog.jpg', and there is no file"),
            ("default/both backup", 3, "no bucket 'backup', and to download to a new file or folder, write ./backup"),
            ("trip/dog.jpg default", 3, "no bucket 'trip', and there is no file"),
            ("default/both backup/x", 3, "no bucket 'backup'"),
            ("cat.jpg photos --version-id 1", 2, "is a file"),
            ("default/both ./x --encrypt", 2, "is a file"),
        ):
            assert said in (await trilith("cp", *line.split(), code=code)).stderr, line
        assert not (tmp_path / "backup").exists()


async def test_the_verbs_of_bucket_and_their_predecessors_agree():
    async with commands() as (trilith, _):
        await trilith("bucket", "add", "one")
        await trilith("mb", "two")
        assert (await trilith("bucket", "ls")).stdout == (await trilith("ls")).stdout
        for flag, state in (("--versioning", "enabled"), ("--no-versioning", "suspended")):
            assert (await trilith("bucket", "set", "one", flag)).stdout == f"one\n  versioning {state}\n"
            assert f"  versioning {state}\n" in (await trilith("bucket", "show", "one")).stdout
        await trilith("cp", __file__, "one/k")
        assert (await trilith("ls", "-l", "one")).stdout.split()[2:] == ["STANDARD", "k"]
        assert "has passed" in (await trilith("lifecycle", "add", "two", "--expire-date", "2020-01-01")).stderr
        await trilith("bucket", "rm", "-r", "one")
        await trilith("rb", "two")
        assert (await trilith("bucket", "list")).stdout.split()[1:] == ["default"]
