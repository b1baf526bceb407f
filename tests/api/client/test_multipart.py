"""Uploads of files in parts, to a whole cluster in this process: which are resumed, and which start from scratch."""

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
import trio

from api.cli.quotas import describe_quota
from api.client.progress import ProgressMeter
from cluster.errors import Refused
from tests.api.local_operations import etag_of
from tests.api.refusals import raises_code
from tests.api.served_cluster import served
from tests.api.whole_cluster import WholeCluster, running_cluster
from tests.seeded import random_bytes
from trilith._client import multipart, objects, resume_state
from trilith._client.http import HttpClient
from trilith._client.multipart import UploadOptions
from trilith._client.names import Name
from trilith._client.parts import PART_BYTES_MIN
from trilith._client.settings import ConnectionSettings
from trilith._protocol.schema import QuotaEntry

SIZE = 4 * PART_BYTES_MIN + 1000
PARTS = 5
X = Name("default", "a/x ü")
UPLOADS = "/buckets/default/uploads"
ONE_BY_ONE = UploadOptions(PART_BYTES_MIN, jobs=1)


class TriggeringMeter(ProgressMeter):
    """Calls `action` once, when `count` bytes were read."""

    def __init__(self, count: int, action: Callable[[], None]) -> None:
        super().__init__(None)
        self._left = count
        self._action = action

    def add(self, count: int) -> None:
        """Count bytes that were read."""
        before, self._left = self._left, self._left - count
        if before > 0 >= self._left:
            self._action()


def fail_to_read() -> None:
    """Fail as a file on a broken disk does."""
    raise OSError(5, "Input/output error")


@dataclass
class FileUpload:
    """A file, and the cluster to which a thread uploads it."""

    cluster: WholeCluster
    access: ConnectionSettings
    file: Path
    data: bytes
    notes: list[str] = field(default_factory=list)

    async def put(
        self, how: UploadOptions = ONE_BY_ONE, meter: ProgressMeter | None = None, **headers: str
    ) -> dict[str, Any]:
        """Upload the file."""
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        return await trio.to_thread.run_sync(
            multipart.upload_file_in_parts,
            self.access,
            self.file,
            X,
            meter or ProgressMeter(None),
            sent,
            how,
            self.notes.append,
        )

    async def interrupt(self, stored: int, how: UploadOptions = ONE_BY_ONE) -> str:
        """Fail after `stored` parts were stored and another one was started; returns the upload's id."""
        with pytest.raises(Refused, match="Input/output error"):
            await self.put(how, TriggeringMeter(stored * PART_BYTES_MIN + 1, fail_to_read))
        (upload,) = await self.uploads()
        return upload

    async def uploads(self) -> list[str]:
        """The ids of uploads in progress."""
        return [each["upload_id"] for each in (await self.cluster.get(UPLOADS)).json["uploads"]]

    async def get(self) -> bytes:
        """The object's bytes, checked like in `trilith get`."""
        copy = self.file.with_name("copy")

        def fetch() -> None:
            with HttpClient(self.access) as client:
                objects.get_file(client, X, copy, ProgressMeter(None))

        await trio.to_thread.run_sync(fetch)
        return copy.read_bytes()


@pytest.fixture(autouse=True)
def resume_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def kept_files() -> list[Path]:
    return list(resume_state.uploads_folder().iterdir())


@asynccontextmanager
async def uploading(folder: Path) -> AsyncIterator[FileUpload]:
    """A file of five parts and a cluster."""
    file, data = folder / "x.png", random_bytes(SIZE)
    file.write_bytes(data)
    with trio.fail_after(60):
        async with running_cluster() as cluster, served(cluster) as access:
            yield FileUpload(cluster, access, file, data)


@pytest.mark.exhaustive
async def test_a_file_in_parts_is_stored_completely_and_leaves_no_state(tmp_path: Path) -> None:
    async with uploading(tmp_path) as p:
        made = await p.put(UploadOptions(PART_BYTES_MIN))
        assert (made["size"], made["parts"], made["resumed_parts"]) == (SIZE, PARTS, 0)
        parts = [p.data[start : start + PART_BYTES_MIN] for start in range(0, SIZE, PART_BYTES_MIN)]
        assert made["etag"] == etag_of(*parts)
        assert await p.get() == p.data
        head = await p.cluster.call("HEAD", "/objects/a/x%20%C3%BC")
        assert head.headers["content-type"] == "image/png"
        assert (await p.uploads(), kept_files(), p.notes) == ([], [], [])


@pytest.mark.exhaustive
async def test_an_interrupted_upload_is_resumed_without_sending_stored_parts_again(tmp_path: Path) -> None:
    async with uploading(tmp_path) as p:
        upload = await p.interrupt(stored=3)
        assert p.notes == ["3 of 5 parts are stored; run the same command again to continue"]
        path = f"{UPLOADS}/{upload}?key=a/x%20%C3%BC"
        before = (await p.cluster.get(path)).json["parts"]
        assert [part["number"] for part in before] == [1, 2, 3]
        with pytest.raises(Refused, match="Input/output error"):  # a second interruption, one part later
            await p.put(ONE_BY_ONE, TriggeringMeter(4 * PART_BYTES_MIN + 1, fail_to_read))
        assert await p.uploads() == [upload]
        assert (await p.cluster.get(path)).json["parts"][:3] == before  # not sent again
        made = await p.put(UploadOptions(jobs=3))  # the part size is that of the first attempt
        assert (made["parts"], made["resumed_parts"]) == (PARTS, 4)
        assert await p.get() == p.data
        assert (await p.uploads(), kept_files()) == ([], [])


@pytest.mark.exhaustive
async def test_a_stored_part_that_differs_from_the_file_is_sent_again(tmp_path: Path) -> None:
    async with uploading(tmp_path) as p:
        upload = await p.interrupt(stored=2)
        part = f"{UPLOADS}/{upload}/parts/%d?key=a/x%%20%%C3%%BC"
        await p.cluster.put(part % 1, random_bytes(PART_BYTES_MIN))
        await p.cluster.put(part % 2, b"short")
        made = await p.put()
        assert made["resumed_parts"] == 0
        assert await p.get() == p.data


@pytest.mark.exhaustive
async def test_a_changed_file_is_uploaded_from_scratch(tmp_path: Path) -> None:
    async with uploading(tmp_path) as p:
        upload = await p.interrupt(stored=2)
        p.data = p.data[::-1]
        p.file.write_bytes(p.data)
        assert (await p.put())["resumed_parts"] == 0
        assert await p.get() == p.data
        assert await p.uploads() == []
        assert (await p.cluster.get(f"{UPLOADS}/{upload}?key=a/x%20%C3%BC")).status == 404


@pytest.mark.parametrize("other", [{"how": UploadOptions(PART_BYTES_MIN + 1)}, {"Content_Type": "text/x"}])
@pytest.mark.exhaustive
async def test_an_upload_with_other_options_starts_from_scratch(tmp_path: Path, other: dict[str, Any]) -> None:
    async with uploading(tmp_path) as p:
        await p.interrupt(stored=2)
        assert (await p.put(**other))["resumed_parts"] == 0
        assert await p.get() == p.data
        assert (await p.uploads(), kept_files()) == ([], [])


@pytest.mark.exhaustive
async def test_an_aborted_upload_starts_from_scratch(tmp_path: Path) -> None:
    async with uploading(tmp_path) as p:
        upload = await p.interrupt(stored=2)
        await p.cluster.call("DELETE", f"{UPLOADS}/{upload}?key=a/x%20%C3%BC")
        other = await p.interrupt(stored=1)
        assert other != upload
        assert (await p.put())["resumed_parts"] == 1
        assert await p.get() == p.data


@pytest.mark.exhaustive
async def test_without_resuming_an_upload_starts_from_scratch_and_leaves_no_state(tmp_path: Path) -> None:
    never = UploadOptions(PART_BYTES_MIN, jobs=1, resume=False)
    async with uploading(tmp_path) as p:
        await p.interrupt(stored=2)
        p.notes.clear()
        with pytest.raises(Refused, match="Input/output error"):
            await p.put(never, TriggeringMeter(PART_BYTES_MIN + 1, fail_to_read))
        assert p.notes == ["the upload was aborted"]
        assert (await p.uploads(), kept_files()) == ([], [])
        assert (await p.put(never))["resumed_parts"] == 0
        assert kept_files() == []


@pytest.mark.parametrize("change", ["grows", "shrinks", "is touched"])
@pytest.mark.exhaustive
async def test_a_file_that_changes_during_the_upload_is_not_stored(tmp_path: Path, change: str) -> None:
    async with uploading(tmp_path) as p:

        def change_file() -> None:
            if change == "grows":
                with p.file.open("ab") as opened:
                    opened.write(b"more")
            elif change == "shrinks":
                os.truncate(p.file, SIZE - 1)
            else:
                os.utime(p.file, ns=(0, 0))

        with raises_code(Refused, "FileChanged"):
            await p.put(ONE_BY_ONE, TriggeringMeter(2 * PART_BYTES_MIN, change_file))
        assert p.notes == ["the upload was aborted"]
        assert (await p.uploads(), kept_files()) == ([], [])
        assert (await p.cluster.get("/objects/a/x%20%C3%BC")).status == 404


async def test_two_processes_never_share_an_upload(tmp_path: Path) -> None:
    async with uploading(tmp_path) as p:
        with resume_state.open_resume_file(p.access.endpoint, X, p.file), raises_code(Refused, "UploadUnderWay"):
            await p.put()
        assert await p.uploads() == []


@pytest.mark.exhaustive
async def test_without_a_state_folder_a_file_is_stored_and_an_interrupted_upload_is_aborted(tmp_path: Path) -> None:
    (tmp_path / "state").write_text("no folder")
    async with uploading(tmp_path) as p:
        with pytest.raises(Refused, match="Input/output error"):
            await p.put(ONE_BY_ONE, TriggeringMeter(PART_BYTES_MIN + 1, fail_to_read))
        assert "cannot be resumed" in p.notes[0]
        assert p.notes[1:] == ["the upload was aborted"]
        assert await p.uploads() == []
        assert (await p.put())["parts"] == PARTS


async def test_a_missing_bucket_is_refused_and_no_state_is_kept(tmp_path: Path) -> None:
    async with uploading(tmp_path) as p:
        with raises_code(Refused, "NoSuchBucket"):
            await trio.to_thread.run_sync(
                multipart.upload_file_in_parts,
                p.access,
                p.file,
                Name("none", "x"),
                ProgressMeter(None),
                {},
                ONE_BY_ONE,
                p.notes.append,
            )
        assert (kept_files(), p.notes) == ([], [])


async def test_a_file_that_exceeds_a_quota_leaves_no_parts(tmp_path: Path) -> None:
    async with uploading(tmp_path) as p:
        await p.cluster.put("/objects/other", b"x")
        await p.cluster.put("/buckets/default/quota", b'{"bytes_max": %d}' % SIZE)
        with pytest.raises(Refused, match=f"1 are used, and the file adds {SIZE}"):
            await p.put(meter=TriggeringMeter(1, fail_to_read))
        assert (await p.uploads(), p.notes) == ([], [])
        await p.cluster.put("/buckets/default/quota", b'{"bytes_max": %d}' % (SIZE + 1))
        await p.interrupt(1)
        (quota,) = (await p.cluster.get("/buckets/default/quota")).json["quotas"]
        assert "of which 5.0 MiB in unfinished uploads" in describe_quota(QuotaEntry(**quota))
        assert quota["upload_bytes"] == PART_BYTES_MIN
        await p.cluster.put("/buckets/default/quota", b'{"bytes_max": %d}' % (2 * PART_BYTES_MIN))
        with pytest.raises(Refused, match="the request adds"):
            await p.put()
        assert (await p.uploads(), kept_files(), p.notes[-1]) == ([], [], "the upload was aborted")
