"""Ids of versions and uploads, results of deletes, and bucket settings, over the real state machine."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.core.operations.values import DeleteResult, format_upload_id, parse_upload_id
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.version_ids import parse_version, selector_version_id
from cluster.errors import Refused
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.originals import version_id
from tests.api.local_operations import LocalOperations, running_operations
from tests.api.refusals import raises_code, refusal


@given(st.integers(0, 2**64 - 1))
def test_version_ids_are_parsed_back(revision: int) -> None:
    text = version_id(revision, null=False, stored_id="")
    assert len(text) == 16
    assert parse_version(text) == VersionSelector(revision, text)
    assert selector_version_id(VersionSelector(revision)) == text


def test_the_null_version_has_the_id_null() -> None:
    assert version_id(7, null=True, stored_id="") == selector_version_id(VersionSelector(None)) == "null"
    assert parse_version("null") == VersionSelector(None)


@pytest.mark.parametrize("text", ["", "Null", "0", "0" * 15, "0" * 201, "<" * 16, "٣" * 16, "0" * 16 + "\n"])
def test_an_invalid_version_id_is_refused(text: str) -> None:
    with raises_code(Refused, "InvalidArgument", match="Invalid version id specified"):
        parse_version(text)


@given(st.binary(min_size=16, max_size=16))
def test_upload_ids_are_parsed_back(raw: bytes) -> None:
    assert parse_upload_id(format_upload_id(raw)) == raw


@pytest.mark.parametrize("text", ["", "null", "0" * 31, "0" * 33, "A" * 32, "x" * 32])
def test_an_invalid_upload_id_is_refused_as_missing(text: str) -> None:
    with raises_code(Refused, "NoSuchUpload"):
        parse_upload_id(text)


async def delete(o: LocalOperations, key: str, text: str | None = None) -> DeleteResult:
    version = None if text is None else parse_version(text)
    return await o.do.objects.delete("bucket", key, NO_CONDITION, o.call(), version=version)


async def test_a_delete_reports_what_it_removed(tmp_path: Path) -> None:
    async with running_operations(tmp_path, up=False) as o:
        await o.put("a", b"1")
        for existed in (True, False):
            assert await delete(o, "a") == DeleteResult(None, delete_marker=False, existed=existed)

        await o.do.buckets.set_versioning("bucket", "enabled", o.call())
        first = (await o.put("a", b"1")).version_id
        marker = await delete(o, "a")
        assert (marker.delete_marker, marker.existed) == (True, True)
        assert not (await o.put("a", b"2")).existed
        assert await delete(o, "a", marker.version_id) == marker
        for existed in (True, False):
            assert await delete(o, "a", first) == DeleteResult(first, delete_marker=False, existed=existed)

        await o.do.buckets.set_versioning("bucket", "suspended", o.call())
        for text in (None, "null"):
            assert await delete(o, "a", text) == DeleteResult("null", delete_marker=True, existed=True)


async def test_bucket_settings_are_returned_unchanged(tmp_path: Path) -> None:
    async with running_operations(tmp_path, up=False) as o:
        buckets = o.do.buckets
        assert (await buckets.get_setting("bucket", "cors", o.call())).value is None
        await buckets.set_setting("bucket", "cors", b"\x00value", o.call())
        found = await buckets.get_setting("bucket", "cors", o.call())
        assert (found.value, found.bucket.name) == (b"\x00value", "bucket")
        assert (await buckets.get_setting("bucket", "tagging", o.call())).value is None
        await buckets.set_setting("bucket", "cors", None, o.call())
        assert (await buckets.get_setting("bucket", "cors", o.call())).value is None
        for name in ("missing", "No Such Name"):
            await refusal("NoSuchBucket", buckets.get_setting(name, "cors", o.call()))
            await refusal("NoSuchBucket", buckets.set_setting(name, "cors", b"", o.call()))
            await refusal("NoSuchBucket", buckets.set_versioning(name, "enabled", o.call()))
