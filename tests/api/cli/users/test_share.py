"""`trilith share`: whose keys sign, which address the link has, and what is refused."""

import json
from pathlib import Path

from click.testing import CliRunner, Result
from msgspec.structs import replace

from api.cli.main import main
from cluster.config import FILE_NAME, dump, load
from tests.api.cli.served import commands
from tests.api.client.cluster_folder import make_folder
from tests.api.client.http_script import Script, answering, error, scripted

KEYS = {"AWS_ACCESS_KEY_ID": "AKEY", "AWS_SECRET_ACCESS_KEY": "the-secret", "TRILITH_DIR": "", "AWS_CA_BUNDLE": ""}


def share(script: Script, *arguments: str) -> Result:
    """Run the command against the scripted server."""
    return CliRunner().invoke(main, ["share", *arguments, "--endpoint", script.endpoint], env=KEYS)


def test_a_link_is_printed_if_the_object_exists() -> None:
    with scripted(answering(200, b"{}")) as script:
        done = share(script, "photos/cat.jpg", "--version-id", "v1")
    assert done.exit_code == 0, done.output
    assert script.seen[0].target == "/buckets/photos/objects/cat.jpg?metadata=&version=v1"
    assert done.stdout.startswith(f"{script.endpoint}/photos/cat.jpg?X-Amz-Algorithm=")
    assert "X-Amz-Expires=3600&" in done.stdout
    assert "versionId=v1" in done.stdout
    assert "only on this machine" in done.stderr
    assert "the-secret" not in done.output
    with scripted(answering(404, error("NoSuchKey"))) as script:
        done = share(script, "photos/dog.jpg")
    assert (done.exit_code, done.stdout) == (3, "")


def test_a_link_for_an_upload_needs_no_object() -> None:
    done = CliRunner().invoke(
        main, ["share", "photos/new", "--put", "--expires", "7d", "--json", "--endpoint", "https://s3.test"], env=KEYS
    )
    assert done.exit_code == 0, done.output
    found = json.loads(done.stdout)
    assert found["method"] == "PUT"
    assert found["url"].startswith("https://s3.test/photos/new?")
    assert "X-Amz-Expires=604800&" in found["url"]
    assert done.stderr == ""


def test_wrong_options_are_refused_with_the_way_out() -> None:
    for arguments, message in (
        (["photos/cat", "--put", "--expires", "8d"], "at most 7d"),
        (["photos/", "--public", "--expires", "8d"], "give only one of"),
        (["photos/cat", "--public"], "--public is for a folder"),
        (["photos", "--public"], "or photos/ for the whole bucket"),
        (["photos/cat", "--expires", "1"], "not a duration such as 15m"),
        (["photos"], "write BUCKET/KEY"),
        (["photos/cat", "--put", "--version-id", "v1"], "leave out --version-id"),
    ):
        done = CliRunner().invoke(main, ["share", *arguments, "--endpoint", "https://s3.test"], env=KEYS)
        assert done.exit_code == 2
        assert message in " ".join(done.stderr.split())


def test_a_link_of_a_local_cluster_has_its_public_url(tmp_path: Path) -> None:
    file = make_folder(tmp_path / "data") / FILE_NAME
    words = ["share", "photos/new", "--put", "--dir", str(file.parent)]
    assert CliRunner().invoke(main, words).stdout.startswith("http://127.0.0.1:9000/photos/new?")
    config = load(file)
    file.write_text(dump(replace(config, s3=replace(config.s3, public_url="https://s3.test/"))))
    done = CliRunner().invoke(main, words)
    assert (done.stdout.partition("?")[0], done.stderr) == ("https://s3.test/photos/new", "")
    assert CliRunner().invoke(main, [*words, "--endpoint", "https://b.test"]).stdout.startswith("https://b.test/")


def test_a_link_with_the_inner_port_of_a_container_comes_with_the_remedy(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("api.cli.users.share._CONTAINER_MARKER_PATHS", [tmp_path])
    words = ["share", "photos/new", "--put", "--dir", str(make_folder(tmp_path / "data"))]
    assert "inside the container, 127.0.0.1:9000" in CliRunner().invoke(main, words).stderr
    assert "container" not in CliRunner().invoke(main, [*words, "--endpoint", "http://localhost:9101"]).stderr


async def test_long_links_and_public_folders_are_made_listed_and_ended() -> None:
    async with commands() as (trilith, cluster):

        async def status(url: str) -> int:
            return (await cluster.call("GET", "/" + url.strip().split("/", 3)[3], key=None)).status

        await cluster.put("/objects/a/b/c")
        folder = json.loads((await trilith("share", "default/a/", "--json")).stdout)
        long = (await trilith("share", "default/a/b/c", "--expires", "never")).stdout.strip()
        assert "with a slash" in (await trilith("share", "default/a", "--expires", "30d", code=3)).stderr
        assert "default/typo/ has no objects yet" in (await trilith("share", "default/typo/")).stderr
        assert "no objects" not in (await trilith("share", "default/a/")).stderr
        public = (await trilith("share", "default/a/", "--public")).stdout.strip()
        assert [await status(url) for url in (folder["url"], long, f"{public}b/c")] == [200, 200, 200]
        listed = (await trilith("share", "default", "--list")).stdout
        assert [text for text in (folder["id"], long, "no expiry", "public: default/a/") if text not in listed] == []
        assert (
            "through the public folder default/a/;"
            in (await trilith("share", "default/a/b/", "--private", code=1)).stderr
        )
        assert "nothing has changed" in (await trilith("share", "default/typo/", "--private", code=3)).stderr
        await trilith("share", "default/a/", "--private")
        await trilith("share", "default", "--revoke", long)
        await trilith("share", "default", "--revoke", long, code=3)
        assert [await status(url) for url in (folder["url"], long, f"{public}b/c")] == [200, 403, 403]


def allow(action: str, *keys: str | None, **more: object) -> dict[str, object]:
    """A statement for everybody, spelled as `mc` does. The key None stands for the bucket."""
    resources = ["arn:aws:s3:::default" + ("" if key is None else f"/{key}") for key in keys]
    actions = [f"s3:{one}" for one in action.split()]
    return {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": actions, "Resource": resources, "Sid": "", **more}


def prefixes(*values: str, **more: list[str]) -> dict[str, object]:
    return {"StringEquals": {"s3:prefix": values, **{f"s3:{key}": one for key, one in more.items()}}}


async def test_a_folder_is_private_only_if_nobody_can_use_it_however_the_policy_is_spelled() -> None:
    own = allow("GetObject", "party/*")
    cases = [
        (
            [
                allow("GetObject", "logos/*", "party/*"),
                allow("ListBucket", None, Condition=prefixes("logos/", "party/")),
            ],
            "",
        ),
        ([allow("GetObject PutObject GetBucketLocation", None, "party/*")], ""),
        ([own, allow("ListBucket", None, Condition=prefixes("", delimiter=["/"]))], ""),
        ([own, allow("Get*", "p*"), allow("*", "party/*", Effect="Deny")], ""),
        ([own, allow("GetObject", "party/2026/*")], "the public folder default/party/2026/"),
        ([own, allow("GetObject", "*.jpg")], "statement 1"),
        ([own, allow("GetObject", "${aws:referer}/*")], "statement 1"),
        ([own, allow("Get*", "party/*", Condition={"Bool": {"aws:SecureTransport": "true"}})], "statement 1"),
        ([own, allow("ListBucket", None, Condition=prefixes("pa"))], "statement 1"),
        ([own, allow("ListBucket", None)], "the public listing of default/"),
    ]
    async with commands() as (trilith, cluster):
        await cluster.put("/objects/party/a")
        for statements, cause in cases:
            policy = json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()
            assert (await cluster.call("PUT", "/buckets/default/policy", policy)).status == 204
            is_readable = (await cluster.call("GET", "/default/party/a", key=None)).status == 200
            assert (": default/party/\n" in (await trilith("share", "default", "--list")).stdout) == is_readable
            said = (await trilith("share", "default/party/", "--private", code=1 if cause else 0)).stderr
            assert (f"still public through {cause}" if cause else "is private again") in said
            for path in () if cause else ("/default/party/a", "/default?list-type=2&prefix=party/"):
                assert (await cluster.call("GET", path, key=None)).status == 403
            if "logos/" in str(statements):
                assert (
                    "public, with its listing: default/logos/" in (await trilith("share", "default", "--list")).stdout
                )


async def test_a_policy_for_everybody_in_a_network_is_not_called_private() -> None:
    local = allow("GetObject", "*", Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}})
    async with commands() as (trilith, cluster):
        await cluster.call("PUT", "/buckets/default/policy", json.dumps({"Statement": [local]}).encode())
        await trilith("share", "default/party/", "--public")
        said = (await trilith("share", "default/party/", "--private", code=1)).stderr
        assert "possibly still public through statement 1 of its policy, for some networks" in said
        await trilith("bucket", "set", "default", "--access", "private", code=1)
        assert "private, but possibly still public" in (await trilith("bucket", "show", "default")).stdout


async def test_a_mistyped_key_and_the_word_undo_get_a_hint() -> None:
    async with commands() as (trilith, _):
        done = await trilith("rm", "default/mistyped", "--json")
        assert (json.loads(done.stdout), "no object default/mistyped" in done.stderr) == ({"removed": []}, True)
        assert "bucket restore" in (await trilith("undo", code=2)).stderr
