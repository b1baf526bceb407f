"""`x-amz-storage-class` in S3's operations."""

import re

import pytest

from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.model import Replicated
from tests.api.core.classes.site import COLD, IA, running_site
from tests.api.protocols.s3.browser_forms import CONTENT_TYPE, body, signed
from tests.api.protocols.s3.local_dialect import running_dialect
from tests.seeded import random_bytes

HEADER = "x-amz-storage-class"
CLASS = AddClass("STANDARD_IA", Replicated(2))


def classes(answer):
    return re.findall(r"<StorageClass>(\w+)<", answer.body.decode())


async def test_reads_and_listings_show_the_class_and_a_copy_does_not_inherit_it(tmp_path):
    async with running_dialect(tmp_path, disks=False) as s3:
        s3.do.meta.state.do(CLASS)
        await s3.put("a", b"content", IA)
        await s3.put("b", b"", {"x-amz-copy-source": "bucket/a"})
        for method in ("GET", "HEAD"):
            assert (await s3.call(method, "/bucket/a")).headers[HEADER] == "STANDARD_IA"
            assert HEADER not in (await s3.call(method, "/bucket/b")).headers
        assert classes(await s3.get("a?attributes", {"x-amz-object-attributes": "StorageClass"})) == ["STANDARD_IA"]
        for query in ("", "?list-type=2", "?versions"):
            assert classes(await s3.call("GET", f"/bucket{query}")) == ["STANDARD_IA", "STANDARD"]
        await s3.put("a", b"", {"x-amz-copy-source": "bucket/a", HEADER: "STANDARD"})
        await s3.put("b", b"", {"x-amz-copy-source": "bucket/b", **IA})
        assert classes(await s3.call("GET", "/bucket")) == ["STANDARD", "STANDARD_IA"]


async def test_an_upload_gives_its_class_to_its_parts_and_its_object(tmp_path):
    async with running_dialect(tmp_path) as s3:
        s3.do.meta.state.do(CLASS)
        upload = (await s3.call("POST", "/bucket/a?uploads", headers=IA)).tree.value("UploadId")
        etag = (await s3.put(f"a?partNumber=1&uploadId={upload}", b"part")).headers["etag"]
        assert classes(await s3.get(f"a?uploadId={upload}")) == ["STANDARD_IA"]
        assert classes(await s3.call("GET", "/bucket?uploads")) == ["STANDARD_IA"]
        await s3.complete("a", upload, [(1, etag)])
        assert (await s3.get("a")).headers[HEADER] == "STANDARD_IA"
        assert [part.head.scheme for part in (await s3.do.find("a")).parts] == [Replicated(2, pool=1)]


@pytest.mark.parametrize("name", ["GLACIER", "standard_ia", "COLD"])
async def test_a_class_that_is_not_defined_is_refused(tmp_path, name):
    async with running_dialect(tmp_path, disks=False) as s3:
        s3.do.meta.state.do(CLASS)
        await s3.put("a", b"content")
        for method, target, more in (
            ("PUT", "b", {}),
            ("POST", "b?uploads", {}),
            ("PUT", "b", {"x-amz-copy-source": "bucket/a"}),
        ):
            answer = await s3.call(method, f"/bucket/{target}", headers={HEADER: name, **more})
            assert (answer.status, answer.code) == (400, "InvalidStorageClass")


async def test_a_form_names_the_class_in_a_field():
    async with running_site() as site:
        await site.add_class()
        form = body(signed("default", {"key": "a", **IA}), random_bytes(100_000))
        answer = await site.cluster.call("POST", "/default", form, {"content-type": CONTENT_TYPE}, key=None)
        assert answer.status == 204, answer.body
        await site.settled("a", COLD, 2)
