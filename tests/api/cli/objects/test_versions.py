"""Versions, versioning and multipart uploads on the command line: requests and output."""

import json
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.cli.options import SizeType
from tests.api.cli.objects.scripted import KEYS, json_response, requests, run_on
from tests.api.client.http_script import answering, error, scripted

WHEN = "2026-01-02T03:04:05.678Z"
NOTHING: dict[str, object] = {"prefixes": [], "cursor": None}


def version(key: str, version_id: str, *, deleted: bool = False) -> dict[str, object]:
    """A version in a listing."""
    facts = {
        "latest": True,
        "delete_marker": deleted,
        "size": 0 if deleted else 7,
        "created": WHEN,
    }
    return {"key": key, "version_id": version_id, "etag": None, "sha256": None, "revision": 1, **facts}


def test_versions_are_listed_with_their_ids_page_by_page() -> None:
    first = json_response(versions=[version("a\n", "00ff"), version("a\n", "null")], prefixes=["b/"], cursor="c+")
    last = json_response(versions=[version("c", "00fe", deleted=True)], **NOTHING)
    with scripted(first, last) as script:
        lines = run_on(script, "ls", "--versions", "box").stdout.splitlines()
    assert requests(script) == [
        "GET /buckets/box/versions?limit=1000&delimiter=%2F",
        "GET /buckets/box/versions?limit=1000&delimiter=%2F&cursor=c%2B",
    ]
    assert [line.split() for line in lines] == [
        ["b/"],
        [WHEN, "7", "00ff", "a\\n"],
        [WHEN, "7", "null", "a\\n"],
        [WHEN, "deleted", "00fe", "c"],
    ]
    with scripted(first, last) as script:
        shown = json.loads(run_on(script, "ls", "-r", "--versions", "box/a", "--partial-name", "--json").stdout)
    assert "GET /buckets/box/versions?limit=1000&prefix=a" in requests(script)
    assert [each["version_id"] for each in shown["versions"]] == ["00ff", "null", "00fe"]
    assert shown["prefixes"] == ["b/"]


def test_the_version_option_is_sent(tmp_path: Path) -> None:
    file = tmp_path / "file"
    for words, step, expected in [
        (("get", "box/a", str(file)), answering(200, b"x"), "GET /buckets/box/objects/a?version=00ff"),
        (("get", "box/a", "-"), answering(200, b"x"), "GET /buckets/box/objects/a?version=00ff"),
        (("stat", "box/a"), json_response(key="a"), "GET /buckets/box/objects/a?metadata=&version=00ff"),
        (("rm", "box/a"), answering(204), "DELETE /buckets/box/objects/a?version=00ff"),
        (("cp", "box/a", "box/b"), json_response(bucket="box", key="b"), "PUT /buckets/box/objects/b"),
    ]:
        first = ["GET /buckets/box/objects/a?metadata=&version=00ff"] * (words[0] in ("cp", "rm"))
        with scripted(*[step] * (1 + len(first))) as script:
            assert run_on(script, *words, "--version-id", "00ff").exit_code == 0
        assert requests(script) == [*first, expected]
        assert script.seen[-1].header("X-Copy-Source-Version") == ("00ff" if words[0] == "cp" else "")


@pytest.mark.parametrize(
    "words",
    [
        ("ls", "--versions"),
        ("get", "-r", "box/a", "folder", "--version-id", "00ff"),
        ("cp", "-r", "box/a", "box/b", "--version-id", "00ff"),
        ("rm", "-r", "box/a", "--version-id", "00ff"),
        ("stat", "box", "--version-id", "00ff"),
        ("put", "file", "box/a", "--part-size", "many"),
        ("put", "file", "box/a", "--jobs", "0"),
        ("uploads", "remove", "box", "a"),
    ],
)
def test_contradictory_and_invalid_options_are_usage_errors(words: tuple[str, ...]) -> None:
    done = CliRunner().invoke(main, [*words, "--endpoint", "http://127.0.0.1:1"], env=KEYS)
    assert done.exit_code == 2, done.output


def test_uploads_are_listed_and_aborted() -> None:
    entry = {"upload_id": "cafe", "bucket": "box", "key": "a ü", "created": WHEN}
    with scripted(json_response(uploads=[entry], **NOTHING)) as script:
        assert run_on(script, "uploads", "ls", "box/a", "--partial-name").stdout == f"{WHEN}  cafe  a ü\n"
    assert requests(script) == ["GET /buckets/box/uploads?limit=1000&prefix=a"]
    with scripted(json_response(uploads=[entry], **NOTHING)) as script:
        assert json.loads(run_on(script, "uploads", "ls", "box", "--json").stdout) == {"uploads": [entry]}
    with scripted(answering(204)) as script:
        assert run_on(script, "uploads", "remove", "box", "a ü", "cafe").stdout == "aborted cafe of box/a ü\n"
    assert requests(script) == ["DELETE /buckets/box/uploads/cafe?key=a%20%C3%BC"]
    with scripted(answering(404, error("NoSuchUpload"))) as script:
        assert run_on(script, "uploads", "remove", "box", "a", "cafe").exit_code == 3


def test_removing_a_bucket_recursively_deletes_all_versions_and_uploads_first() -> None:
    upload = {"upload_id": "cafe", "bucket": "box", "key": "b", "created": "t"}
    steps = (
        json_response(name="box"),
        json_response(changes=[]),
        json_response(versions=[version("a", "02", deleted=True), version("a", "01")], **NOTHING),
        answering(204),
        json_response(versions=[version("a", "02", deleted=True)], **NOTHING),
        answering(204),
        json_response(uploads=[upload], **NOTHING),
        answering(204),
        answering(204),
    )
    with scripted(*steps) as script:
        done = run_on(script, "rb", "-r", "box", "--json")
    assert json.loads(done.stdout) == {"bucket": "box", "objects_removed": 1}
    assert requests(script) == [
        "GET /buckets/box",
        "GET /buckets/box/removals/bucket",
        "GET /buckets/box/versions?limit=1000",
        "DELETE /buckets/box/objects/a?version=01",
        "GET /buckets/box/versions?limit=1000",
        "DELETE /buckets/box/objects/a?version=02",
        "GET /buckets/box/uploads?limit=1000",
        "DELETE /buckets/box/uploads/cafe?key=b",
        "DELETE /buckets/box",
    ]


@pytest.mark.parametrize(
    ("text", "size"),
    [
        *(("0", 0), ("16777216", 1 << 24), ("9b", 9), ("1K", 1024), ("5 GiB", 5 << 30)),
        *(("16M", 1 << 24), ("16mb", 1 << 24), ("16MiB", 1 << 24)),
    ],
)
def test_sizes_are_parsed_with_their_units(text: str, size: int) -> None:
    assert SizeType().convert(text, None, None) == size


@pytest.mark.parametrize("text", ["", "M", "-1", "1.5", "1MM", "1 i", "1X", "٣", "1" * 16])
def test_an_invalid_size_is_a_usage_error(text: str) -> None:
    with pytest.raises(click.BadParameter, match="not a size"):
        SizeType().convert(text, None, None)
