"""With `s3.like_minio`, a key that a listing shows with a leading slash never leads to another object."""

from contextlib import asynccontextmanager

from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.minio.boxes import box, keys
from tests.api.protocols.s3.permissions.users import allow, user
from tests.api.protocols.s3.signed_client import code

FORCE = {"x-minio-force-delete": "true"}


@asynccontextmanager
async def box_with(*stored):
    """A bucket whose objects were written through the REST API. Each contains its own key."""
    async with box() as root:
        for key in stored:
            written = await root.cluster.call("PUT", f"/buckets/box/objects/{key.replace('/', '%2F')}", key.encode())
            assert written.status == 201
        assert await keys(root) == sorted(stored)
        yield root


async def delete_many(root, *names):
    body = f"<Delete>{''.join(f'<Object><Key>{name}</Key></Object>' for name in names)}</Delete>".encode()
    results = (await root("POST", "/box?delete", body, {"content-md5": md5(body)})).tree.children
    return [one.value("Code") or "" for one in results]


async def test_a_listed_key_is_read_copied_and_overwritten_as_itself():
    async with box_with("/a", "a", "b", "/bb") as root:
        for key, content in (("/a", b"/a"), ("a", b"a"), ("//a", b"a"), ("/b", b"b"), ("/bb", b"/bb")):
            assert (await root("GET", f"/box/{key}")).body == content
            assert code(await root("PUT", "/box/copy", headers={"x-amz-copy-source": f"/box/{key}"})) == ""
            assert (await root("GET", "/box/copy")).body == content
        assert code(await root("PUT", "/box//a", b"new")) == ""
        assert [(await root("GET", f"/box/{key}")).body for key in ("/a", "a")] == [b"new", b"a"]


async def test_a_form_overwrites_a_listed_key_as_itself():
    async with box_with("/a", "a") as root:
        for key in ("/a", "/b"):
            form = browser_forms.body(browser_forms.signed("box", {"key": key}), b"new")
            headers = {"content-type": browser_forms.CONTENT_TYPE}
            assert (await root.cluster.call("POST", "/box", form, headers, key=None)).status == 204
        assert await keys(root) == ["/a", "a", "b"]
        assert [(await root("GET", f"/box/{key}")).body for key in ("/a", "a")] == [b"new", b"a"]


async def test_deleting_a_listed_key_never_deletes_the_key_without_the_slash():
    async with box_with("/a", "a", "/b", "/c", "d") as root:
        assert code(await root("DELETE", "/box//a")) == "InvalidRequest"
        assert code(await root("DELETE", "/box//b")) == ""
        assert await delete_many(root, "/a", "/c", "/d") == ["InvalidRequest", "", ""]
        assert await keys(root) == ["/a", "a"]


async def test_a_forced_delete_of_a_listed_folder_spares_the_folder_without_the_slash():
    async with box_with("/logs/1", "logs/2", "/old/3") as root:
        assert code(await root("DELETE", "/box//logs", headers=FORCE)) == "InvalidRequest"
        assert code(await root("DELETE", "/box//old", headers=FORCE)) == ""
        assert await keys(root) == ["/logs/1", "logs/2"]


async def test_the_key_that_is_used_is_the_key_that_is_authorized():
    async with box_with("/a", "a") as root:
        ann = await user(root.cluster, "ann", allow("*", "box/a"))
        assert code(await ann("GET", "/box//a")) == "AccessDenied"
        assert code(await ann("DELETE", "/box//a")) == "AccessDenied"
        assert code(await ann("PUT", "/box/a", headers={"x-amz-copy-source": "/box//a"})) == "AccessDenied"
