"""Concurrent requests on one key or upload: the responses are consistent with the final state."""

import hashlib
import itertools
from collections.abc import Awaitable, Callable, Iterable

import pytest
import trio

from api.protocols.s3.protocol import xml
from tests.api.protocols.s3.local_dialect import completion
from tests.api.protocols.s3.signed_client import Client, TwoUsers, code, two_users
from tests.http_response import HttpResponse

ROUNDS = 8
CLIENTS = 16

type Call = Callable[[], Awaitable[HttpResponse]]


async def run_concurrently(calls: Iterable[Call]) -> list[HttpResponse]:
    """The responses to concurrent calls, in the order of the calls."""
    answers: dict[int, HttpResponse] = {}

    async def run(number: int, call: Call) -> None:
        answers[number] = await call()

    async with trio.open_nursery() as nursery:
        for number, call in enumerate(calls):
            nursery.start_soon(run, number, call)
    return [answers[number] for number in sorted(answers)]


def put(client: Client, target: str, body: bytes, headers: dict[str, str] | None = None) -> Call:
    return lambda: client("PUT", target, body, headers)


def complete(client: Client, target: str, etag: str) -> Call:
    return lambda: client("POST", target, completion((1, etag)).encode())


def delete(client: Client, target: str) -> Call:
    return lambda: client("DELETE", target)


async def create_upload(on: TwoUsers, key: str, data: bytes) -> tuple[str, str]:
    """Create an upload with part 1. Returns its URL and the ETag of the part."""
    upload = await on.begin(on.ann, f"/anns/{key}")
    part = await on.ann("PUT", f"/anns/{key}?partNumber=1&uploadId={upload}", data)
    return f"/anns/{key}?uploadId={upload}", part.headers["etag"]


@pytest.mark.exhaustive
async def test_one_of_many_concurrent_conditional_writes_succeeds() -> None:
    async with two_users() as on:
        etag = (await on.ann("PUT", "/anns/kept", b"first")).headers["etag"]
        for round_number in range(ROUNDS):
            for key, headers in ((f"new-{round_number}", {"if-none-match": "*"}), ("kept", {"if-match": etag})):
                bodies = [f"{round_number} by {number}".encode() for number in range(CLIENTS)]
                answers = await run_concurrently([put(on.ann, f"/anns/{key}", body, headers) for body in bodies])
                won = [number for number, answer in enumerate(answers) if answer.status == 200]
                assert len(won) == 1
                assert {code(answer) for answer in answers} <= {"", "PreconditionFailed", "ConditionalRequestConflict"}
                assert (await on.ann("GET", f"/anns/{key}")).body == bodies[won[0]]
                etag = answers[won[0]].headers["etag"]


async def test_concurrent_and_repeated_completions_return_the_same_result() -> None:
    async with two_users() as on:
        target, etag = await create_upload(on, "whole", b"part")
        answers = await run_concurrently([complete(on.ann, target, etag)] * CLIENTS)
        answers.append(await complete(on.ann, target, etag)())
        assert {answer.status for answer in answers} == {200}
        assert len({xml.parse(each.body, "CompleteMultipartUploadResult").value("ETag") for each in answers}) == 1
        assert (await on.ann("GET", "/anns/whole")).body == b"part"


async def test_only_one_of_concurrent_abort_and_complete_succeeds() -> None:
    async with two_users() as on:
        for round_number in range(ROUNDS):
            target, etag = await create_upload(on, f"either-{round_number}", b"part")
            calls = [complete(on.ann, target, etag), delete(on.ann, target)]
            if round_number % 2:
                calls.reverse()
            answers = await run_concurrently(calls)
            if round_number % 2:
                answers.reverse()
            completed, aborted = answers
            found = await on.ann("GET", f"/anns/either-{round_number}")
            if completed.status == 200:
                assert code(aborted) == "NoSuchUpload"
                assert (found.status, found.body) == (200, b"part")
            else:
                assert (code(completed), aborted.status, found.status) == ("NoSuchUpload", 204, 404)
            listed = await on.ann("GET", "/anns?uploads=")
            assert xml.parse(listed.body, "ListMultipartUploadsResult").all("Upload") == []


async def test_a_part_replaced_during_completion_never_changes_the_object() -> None:
    async with two_users() as on:
        for round_number in range(ROUNDS):
            target, etag = await create_upload(on, f"part-{round_number}", b"the part that is named")
            again = target.replace("?", "?partNumber=1&")
            calls = [complete(on.ann, target, etag), put(on.ann, again, b"another one")]
            completed, replaced = await run_concurrently(calls if round_number % 2 else calls[::-1])
            if not round_number % 2:
                completed, replaced = replaced, completed
            found = await on.ann("GET", f"/anns/part-{round_number}")
            if completed.status == 200:
                assert found.body == b"the part that is named"
                assert found.headers["etag"] == f'"{hashlib.md5(bytes.fromhex(etag.strip('"'))).hexdigest()}-1"'
                assert code(replaced) in ("", "NoSuchUpload")
            else:
                assert code(completed) in ("InvalidPart", "SlowDown")
                assert (replaced.status, found.status) == (200, 404)


async def test_pages_list_remaining_keys_once_despite_concurrent_deletes() -> None:
    async with two_users() as on:
        keys = [f"{letter}{number:02}" for letter in "ab" for number in range(40)]
        await run_concurrently([put(on.ann, f"/anns/{key}", b"x") for key in keys])
        seen: list[str] = []
        to_delete = itertools.cycle(key for key in keys if key[-1] in "13579")
        token = ""
        while True:
            more = f"&continuation-token={token}" if token else ""
            query = "&".join(sorted(f"list-type=2&max-keys=7&prefix={more}".split("&")))
            page = xml.parse((await on.ann("GET", f"/anns?{query}")).body, "ListBucketResult")
            entries = [node.value("Key") or "" for node in page.all("Contents")]
            assert page.value("KeyCount") == str(len(entries))
            seen += entries
            if page.value("IsTruncated") == "false":
                break
            assert len(entries) == 7
            token = (
                (page.value("NextContinuationToken") or "").replace("/", "%2F").replace("+", "%2B").replace("=", "%3D")
            )
            for _ in range(6):
                await on.ann("DELETE", f"/anns/{next(to_delete)}")
        assert seen == sorted(set(seen))
        assert {*[key for key in keys if key[-1] in "02468"], "k"} <= set(seen)


async def test_with_suspended_versioning_concurrent_writes_leave_one_null_version() -> None:
    async with two_users() as on:
        for status in ("Enabled", "Suspended"):
            body = f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>".encode()
            assert (await on.ann("PUT", "/anns?versioning=", body)).status == 200
            bodies = [f"{status} {number}".encode() for number in range(CLIENTS)]
            answers = await run_concurrently([put(on.ann, "/anns/v", body) for body in bodies])
            assert {answer.status for answer in answers} == {200}
            ids = {answer.headers.get("x-amz-version-id") for answer in answers}
            assert len(ids) == CLIENTS if status == "Enabled" else ids == {None}
        await run_concurrently([delete(on.ann, "/anns/v")] * 3)
        listed = xml.parse((await on.ann("GET", "/anns?prefix=v&versions=")).body, "ListVersionsResult")
        assert len(listed.all("Version")) == CLIENTS
        assert [node.value("VersionId") for node in listed.all("DeleteMarker")] == ["null"]
        assert (await on.ann("GET", "/anns/v")).status == 404
        assert (await on.ann("DELETE", "/anns/v?versionId=null")).headers["x-amz-delete-marker"] == "true"
        assert (await on.ann("GET", "/anns/v")).body.startswith(b"Enabled ")
