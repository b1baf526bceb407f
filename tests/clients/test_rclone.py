"""rclone: synchronised and compared folders, streams, versions, and a large file in parts."""

import json

import pytest

from tests.clients.files import LARGE, TREE, files_of, large_file, plant
from tests.clients.programs import Client
from tests.clients.rclone_command import rclone
from tests.clients.scenarios.steps import MIB, content

__all__ = ["rclone"]  # a fixture


pytestmark = pytest.mark.clients


@pytest.mark.guarantee
def test_rclone_synchronises_and_compares_folders(rclone: Client) -> None:
    bucket, source, target = rclone.bucket("folders"), plant(rclone.folder / "source"), rclone.folder / "target"
    rclone("sync", source, f"{bucket}/in")
    rclone("check", source, f"{bucket}/in")
    rclone("check", "--download", source, f"{bucket}/in")
    listed = json.loads(rclone("lsjson", "--recursive", "--files-only", "--hash", f"{bucket}/in"))
    assert {entry["Path"]: entry["Size"] for entry in listed} == TREE
    (source / "a.txt").write_bytes(b"another ")
    (source / "empty").unlink()
    rclone("check", source, f"{bucket}/in", refused="differences found")
    rclone("sync", source, f"{bucket}/in")
    rclone("copy", f"{bucket}/in", f"{bucket}/copied")
    rclone("check", "--download", f"{bucket}/in", f"{bucket}/copied")
    rclone("moveto", f"{bucket}/copied/a.txt", f"{bucket}/copied/moved å")
    rclone("sync", f"{bucket}/copied", target)
    (target / "moved å").rename(target / "a.txt")
    assert files_of(target) == files_of(source)
    rclone("rcat", f"{bucket}/piped", given=content(7 * MIB))
    assert rclone("cat", "--count", "5", f"{bucket}/in/a.txt") == "anoth"
    assert rclone("lsf", f"{bucket}") == "copied/\nin/\npiped\n"
    rclone("copyto", f"{bucket}/piped", rclone.folder / "piped")
    assert (rclone.folder / "piped").read_bytes() == content(7 * MIB)
    rclone("purge", bucket)
    assert bucket.removeprefix("t:") not in rclone("lsd", "t:")


def test_rclone_lists_and_fetches_versions_and_cleans_them_up(rclone: Client) -> None:
    bucket = rclone.bucket("versions")
    rclone("backend", "versioning", bucket, "Enabled")
    for body in (b"first", b"second", b"third"):
        rclone("rcat", f"{bucket}/folder/file.txt", given=body)
    rclone("deletefile", f"{bucket}/folder/file.txt")
    assert rclone("lsf", f"{bucket}/folder") == ""
    names = rclone("lsf", "--s3-versions", f"{bucket}/folder").split()
    assert len(names) == 3
    assert all(name.startswith("file-v") for name in names)
    rclone("copy", "--s3-versions", f"{bucket}/folder", rclone.folder / "versions")
    found = files_of(rclone.folder / "versions")
    assert [found[name] for name in sorted(names)] == [b"first", b"second", b"third"]
    rclone("backend", "cleanup-hidden", bucket)
    assert rclone("lsf", "--s3-versions", f"{bucket}/folder") == ""


@pytest.mark.parametrize("size", LARGE)
def test_rclone_copies_a_large_file_in_parts_unchanged(rclone: Client, size: int) -> None:
    bucket, source = rclone.bucket("large"), rclone.folder / "source"
    source.mkdir()
    large_file(source / "large", size)
    rclone("copy", "--s3-chunk-size", "16M", "--s3-upload-concurrency", "4", source, bucket, timeout_s=600)
    assert json.loads(rclone("lsjson", bucket))[0]["Size"] == size
    assert json.loads(rclone("backend", "list-multipart-uploads", bucket)) == {bucket.removeprefix("t:"): []}
    rclone("check", "--download", source, bucket, timeout_s=600)
