"""Times in XML responses: they are equal to Last-Modified and can be used in conditions."""

import re
from email.utils import parsedate_to_datetime
from pathlib import Path

from tests.api.protocols.s3.local_dialect import LocalDialect, md5, running_dialect

RETURNED = "2023-11-14T22:13:20.000Z"
OF_VERSION = "2023-11-14T22:13:20.789Z"
_TIME = re.compile(r">([0-9]{4}-[0-9]{2}-[0-9]{2}T[^<]*)<")


async def returned_times(s3: LocalDialect, method: str, target: str, **headers: str) -> list[str]:
    """The times in a response."""
    answer = await s3.call(method, target, headers={name.replace("_", "-"): value for name, value in headers.items()})
    assert answer.status == 200, answer.body
    return _TIME.findall(answer.body.decode())


async def test_all_times_but_those_of_versions_are_the_whole_second_of_last_modified(tmp_path: Path) -> None:
    async with running_dialect(tmp_path) as s3:
        s3.do.meta.state.now_ms += 789
        assert (await s3.call("PUT", "/later")).status == 200
        await s3.versioning()
        await s3.put("key", b"1")
        await s3.delete("gone")
        upload = await s3.begin("upload")
        part = f"/bucket/upload?uploadId={upload}"
        modified = parsedate_to_datetime((await s3.head("key")).headers["last-modified"])
        assert modified.strftime("%Y-%m-%dT%H:%M:%S.000Z") == RETURNED
        assert await returned_times(s3, "GET", "/") == [RETURNED, RETURNED]
        assert await returned_times(s3, "PUT", f"{part}&partNumber=1", x_amz_copy_source="bucket/key") == [RETURNED]
        assert await returned_times(s3, "PUT", "/bucket/copy", x_amz_copy_source="bucket/key") == [RETURNED]
        assert await returned_times(s3, "GET", part) == [RETURNED]
        assert await returned_times(s3, "GET", "/bucket?uploads") == [RETURNED]
        assert await returned_times(s3, "GET", "/bucket") == [RETURNED] * 2
        assert await returned_times(s3, "GET", "/bucket?list-type=2") == [RETURNED] * 2
        assert await returned_times(s3, "GET", "/bucket?versions") == [OF_VERSION] * 3


async def test_a_returned_time_can_be_a_condition_of_a_delete(s3: LocalDialect) -> None:
    s3.do.meta.state.now_ms += 789
    name = "x-amz-if-match-last-modified-time"
    for key in "abcde":
        await s3.put(key, key)
    http = (await s3.head("a")).headers["last-modified"]
    assert (await s3.delete("a", {name: "2023-11-14T22:13:21.000Z"})).status == 412
    assert (await s3.delete("a", {name: RETURNED})).status == 204
    assert (await s3.delete("b", {name: http})).status == 204
    times = "".join(
        f"<Object><Key>{key}</Key><LastModifiedTime>{last_modified}</LastModifiedTime></Object>"
        for key, last_modified in (("c", RETURNED), ("d", http), ("e", OF_VERSION))
    )
    body = f"<Delete>{times}</Delete>"
    found = await s3.call("POST", "/bucket?delete", body, {"content-md5": md5(body.encode())})
    assert found.texts("Deleted") == ["c", "d", "e"]
