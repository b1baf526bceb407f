"""`bucket/key` on the command line, and the file of a fetched key, which is always inside the target folder."""

from pathlib import Path

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.client import names
from cluster.errors import Refused
from trilith._client.names import Name

FOLDER = Path("/folder")


@pytest.mark.parametrize(
    ("text", "bucket", "key"),
    [
        ("box", "box", ""),
        ("box/", "box", ""),
        ("box/a", "box", "a"),
        ("box//a", "box", "/a"),
        ("box/a/", "box", "a/"),
        ("box/../x", "box", "../x"),
        ("box/a b?c#d%2F+é😀", "box", "a b?c#d%2F+é😀"),
        ("s3://box/a", "box", "a"),
        ("trilith://box/s3://x", "box", "s3://x"),
    ],
)
def test_only_the_first_slash_separates_bucket_and_key(text: str, bucket: str, key: str) -> None:
    assert names.parse_name(text) == Name(bucket, key)


@pytest.mark.parametrize("text", ["", "/", "/key", "s3://"])
def test_a_name_without_a_bucket_is_a_usage_error(text: str) -> None:
    with pytest.raises(click.UsageError, match="BUCKET/KEY"):
        names.parse_name(text)


def test_a_missing_key_is_a_usage_error() -> None:
    assert names.parse_name_with_key("box/k") == Name("box", "k")
    assert names.parse_name_with_key("box/k", "null") == Name("box", "k", "null")
    with pytest.raises(click.UsageError, match="does not specify a key"):
        names.parse_name_with_key("box/")


def test_an_argument_that_is_not_utf8_is_refused() -> None:
    with pytest.raises(Refused, match=r"caf\\xe9"):
        names.parse_name(b"box/caf\xe9".decode("utf-8", "surrogateescape"))
    with pytest.raises(Refused, match=r"caf\\xe9"):
        names.parse_name_with_key("box/k", b"caf\xe9".decode("utf-8", "surrogateescape"))


@pytest.mark.parametrize(
    ("target", "source", "key"),
    [
        ("box", "file.txt", "file.txt"),
        ("box/", "dir/file.txt", "file.txt"),
        ("box/in/", "dir/file.txt", "in/file.txt"),
        ("box/in", "dir/file.txt", "in"),
        ("box/in/", "box/deep/", "in/deep"),
    ],
)
def test_a_target_folder_gets_the_last_name_of_the_source(target: str, source: str, key: str) -> None:
    assert names.copy_destination(names.parse_name(target), source) == Name("box", key)


@pytest.mark.parametrize("source", ["-", "/", "", "..", "a/.."])
def test_a_source_without_a_name_needs_a_full_target(source: str) -> None:
    with pytest.raises(click.UsageError, match="no file name to use"):
        names.copy_destination(Name("box", "in/"), source)


@pytest.mark.parametrize(
    ("prefix", "key", "relative"),
    [
        ("", "a/b", "a/b"),
        ("in/", "in/a", "a"),
        ("in", "in/a", "in/a"),
        ("in/de", "in/deep/a", "deep/a"),
        ("in/a", "in/a", "a"),
    ],
)
def test_relative_names_start_after_the_last_slash_of_the_prefix(prefix: str, key: str, relative: str) -> None:
    assert names.relative_key(prefix, key) == relative
    assert names.local_file_for_key(FOLDER, key, prefix) == FOLDER / relative


@pytest.mark.parametrize("key", ["../x", "a/../../x", "/etc/passwd", "a//b", "a/", ".", "..", "a/./b", "\0", "ü" * 128])
def test_a_key_that_is_no_file_name_is_refused(key: str) -> None:
    with pytest.raises(Refused) as raised:
        names.local_file_for_key(FOLDER, key, "")
    assert raised.value.code == "UnsafeKey"


@given(st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), min_size=1), st.text(max_size=3))
def test_every_file_is_inside_the_target_folder(key: str, prefix: str) -> None:
    try:
        file = names.local_file_for_key(FOLDER, prefix + key, prefix)
    except Refused:
        return
    assert file.is_relative_to(FOLDER)
    assert ".." not in file.parts
    assert file != FOLDER


@given(st.lists(st.sampled_from(["a", "b", "c"]), min_size=1, max_size=3).map("/".join))
def test_the_file_has_the_path_of_its_key(key: str) -> None:
    assert str(names.local_file_for_key(FOLDER, key, "")) == f"/folder/{key}"


def test_keys_that_need_a_file_and_a_folder_of_one_name_are_refused() -> None:
    folders = names.local_folders_for_keys(["a", "a//unsafe", "b", "b/c/d", "bb"], "")
    for key in ("a", "b/c/d", "bb"):
        assert names.local_file_for_key(FOLDER, key, "", folders) == FOLDER / key
    with pytest.raises(Refused, match="would be both a file and the folder of"):
        names.local_file_for_key(FOLDER, "b", "", folders)


def test_a_prefix_as_a_folder_ends_with_a_slash() -> None:
    assert [names.with_trailing_slash(prefix) for prefix in ("", "a", "a/")] == ["", "a/", "a/"]
