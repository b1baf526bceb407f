"""Each request that only MinIO knows is done or refused, and gives no right that the caller lacks."""

import gzip

import trio

from api.core.operations.objects import Objects
from api.protocols.s3.minio import archives, forced_deletes, snowball
from api.runtime.admission.documents import RequestBodyMemoryLimit
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.minio.boxes import LOCKING, VERSIONING, box, keys
from tests.api.protocols.s3.minio.packing import EXTRACT, packed
from tests.api.protocols.s3.permissions.users import allow, policy, user
from tests.api.protocols.s3.signed_client import EMPTY, HOST, UNSIGNED, code
from tests.polling import until
from tests.seeded import random_bytes

FORCE = {"x-minio-force-delete": "true"}
HOLD = {"x-amz-object-lock-legal-hold": "ON"}


async def put_with_hash(root, target, body, stated, headers):
    signed = root.sign("PUT", target, stated, headers, HOST).headers
    return code(await root.cluster.call("PUT", target, body, signed, key=None))


async def test_the_files_of_an_archive_become_objects():
    data = random_bytes(300_000)
    own = {"minio.metadata.X-Amz-Meta-B": "2", "minio.metadata.X-Amz-Tagging": "d=4"}
    headers = {"x-amz-meta-a": "1", "x-amz-tagging": "c=3", "x-amz-server-side-encryption": "AES256"}
    archive = packed("a.txt")[:1024] + packed("./", "./a.txt", "/b//c", "d/", data=data, pax_headers=own)
    async with box() as root:
        assert code(await root("PUT", "/box/x.tar", gzip.compress(archive, 1), EXTRACT | headers)) == ""
        found = await root("GET", "/box/a.txt")
        assert (found.body, found.headers["content-type"]) == (data, "text/plain")
        assert {name for name in found.headers if "-meta-" in name} == {"x-amz-meta-a", "x-amz-meta-b"}
        assert (found.headers["x-amz-tagging-count"], found.headers["x-amz-server-side-encryption"]) == ("2", "AES256")
        options = {"x-amz-meta-minio-snowball-prefix": "p", "x-amz-meta-minio-snowball-ignore-dirs": "true"}
        assert code(await root("PUT", "/box/x.tar", packed("e/", "e/f"), EXTRACT | options)) == ""
        assert await keys(root) == ["a.txt", "b/c", "d/", "p/e/f"]


async def test_small_files_of_an_archive_do_not_wait_for_the_places_of_large_ones(monkeypatch):
    began = []

    async def put(*_, size, **__):
        began.append(size)
        await trio.sleep_forever()

    monkeypatch.setattr(Objects, "put", put)
    monkeypatch.setattr(snowball, "SMALL_BYTES", 1)
    archive = packed(*(f"large/{n}" for n in range(20)), data=b"xx")[: 20 * 1024]
    archive += packed(*(f"small/{n}" for n in range(40)), data=b"x")
    async with box() as root, trio.open_nursery() as nursery:
        nursery.start_soon(root, "PUT", "/box/x.tar", archive, EXTRACT)
        await until(lambda: began.count(1) == 40 and began.count(2) >= 16)
        assert began.count(2) == 16
        nursery.cancel_scope.cancel()


async def test_s12_an_archive_stores_nothing_unless_all_of_it_is_signed_and_allowed(monkeypatch):
    good = packed("own/a")
    async with box() as root:
        not_tagged = allow("PutObject", "box/*", "Deny", StringEquals={"s3:RequestObjectTag/a": "b"})
        ann = await user(root.cluster, "ann", allow("PutObject", "box/own/*"), not_tagged)
        for archive, headers, error in (
            (packed("own/a", "other"), {}, "AccessDenied"),
            (good, {"x-amz-meta-minio-snowball-prefix": "other"}, "AccessDenied"),
            (packed("own/a", pax_headers={"minio.metadata.x-amz-tagging": "a=b"}), {}, "AccessDenied"),
            (packed("own/a", "own/../other"), {}, "InvalidRequest"),
            (packed("own/a", pax_headers={"minio.versionId": "1"}), {}, "NotImplemented"),
            (packed("own/a", pax_headers={"minio.metadata.x-amz-acl": "public-read"}), {}, "NotImplemented"),
            (good, {"if-none-match": "*"}, "NotImplemented"),
            (good, {"content-md5": md5(b"")}, "BadDigest"),
        ):
            assert code(await ann("PUT", "/box/own/x.tar", archive, EXTRACT | headers)) == error
        assert await put_with_hash(root, "/box/x.tar", good, EMPTY, EXTRACT) == "XAmzContentSHA256Mismatch"
        link = root.presign("PUT", "/box/x.tar", EXTRACT)
        assert code(await root.cluster.call("PUT", link, good, key=None)) == "AccessDenied"
        monkeypatch.setattr(archives, "ARCHIVE_BYTES_MAX", len(good))
        monkeypatch.setattr(snowball, "_memory", RequestBodyMemoryLimit(len(good)))
        assert code(await root("PUT", "/box/x.tar", good + b"\0", EXTRACT)) == "EntityTooLarge"
        assert code(await root("PUT", "/box/x.tar", gzip.compress(good), EXTRACT)) == "SlowDown"
        assert await keys(root) == []
        assert code(await ann("PUT", "/box/own/x.tar", good, EXTRACT)) == ""
        assert await keys(root) == ["own/a"]


async def test_a_forced_delete_removes_a_key_with_its_versions_and_its_folder(monkeypatch):
    monkeypatch.setattr(forced_deletes, "KEYS_MAX", 2)
    async with box("a", "a-b", "a/1", "a/2", "a/3/4", "ab", "c") as root:
        await root("PUT", "/box?versioning", VERSIONING)
        for method in ("PUT", "DELETE", "PUT"):
            await root(method, "/box/a")
        assert code(await root("DELETE", "/box/a", headers=FORCE)) == ""
        assert await keys(root) == ["a-b", "ab", "c"]
        monkeypatch.setattr(forced_deletes, "VERSIONS_MAX", 2)
        assert [code(await root("DELETE", "/box", headers=FORCE)) for _ in range(3)] == ["SlowDown", "", "NoSuchBucket"]


async def test_s22_a_forced_delete_gives_no_right_and_breaks_no_lock():
    async with box("a/secret", "b") as root:
        permissions = allow("DeleteObject", "box/?"), allow("DeleteBucket", "box")
        ann = await user(root.cluster, "ann", *permissions)
        for target in ("/box/a", "/box/a/"):
            refusal = await ann("DELETE", target, headers=FORCE)
            assert (code(refusal), b"secret" in refusal.body) == ("AccessDenied", False)
        assert code(await root("DELETE", "/box/a", added=FORCE)) == "AccessDenied"
        link = root.presign("DELETE", "/box/a")
        assert code(await root.cluster.call("DELETE", link, None, FORCE, key=None)) == "AccessDenied"
        await root("PUT", "/box?versioning", VERSIONING)
        for target in ("/box/b", "/box"):
            assert code(await ann("DELETE", target, headers=FORCE)) == "AccessDenied"
        assert await keys(root) == ["a/secret", "b"]
        await root("PUT", "/locked", headers=LOCKING)
        assert await put_with_hash(root, "/locked/a", b"x", UNSIGNED, HOLD) == ""
        for target in ("/locked", "/locked/a"):
            assert code(await root("DELETE", target, headers=FORCE)) == "InvalidRequest"


async def test_a_listing_has_the_metadata_and_tags_that_the_caller_may_read():
    headers = {"x-amz-meta-order-no": "<17>", "x-amz-meta-a&b": "no name in XML", "x-amz-tagging": "a=b%20c"}
    async with box(like_minio=False) as root:
        for key in "abc":
            await root("PUT", f"/box/{key}", headers=headers)
        reads = allow("GetObject GetObjectVersion", "box/a"), allow("GetObject*Tagging", "box/b")
        ann = await user(root.cluster, "ann", allow("ListBucket*", "box"), *reads)

        async def shown(client, query):
            entries = [one for one in (await client("GET", f"/box?{query}")).tree.children if one.find("Key")]
            return [
                ([each.value("X-Amz-Meta-Order-No") for each in one.all("UserMetadata")], one.value("UserTags"))
                for one in entries
            ]

        for query in ("list-type=2", "versions"):
            assert await shown(root, query) == [([], None)] * 3
            assert await shown(root, f"{query}&metadata=true") == [(["<17>"], "a=b%20c")] * 3
            assert await shown(ann, f"{query}&metadata=true") == [(["<17>"], None), ([], "a=b%20c"), ([], None)]


async def test_keys_lose_their_leading_slashes_before_they_are_authorized():
    async with box("/a", "//secret") as root:
        ann = await user(root.cluster, "ann", allow("*", "box/*"), allow("*", "box/secret", "Deny"))
        for key, error in (("a", ""), ("secret", "AccessDenied")):
            assert code(await ann("GET", f"/box//{key}")) == error
            assert code(await ann("PUT", "/box//copy", headers={"x-amz-copy-source": f"/box/%2F{key}"})) == error
            body = f"<Delete><Object><Key>/{key}</Key></Object></Delete>".encode()
            await ann("POST", "/box?delete", body, {"content-md5": md5(body)})
        assert code(await root("DELETE", "/box//", headers=FORCE)) == "InvalidURI"
        assert await keys(root) == ["copy", "secret"]


async def test_the_setting_chooses_where_minio_and_aws_differ():
    public = {"x-amz-acl": "public-read"}
    for like_minio in (False, True):
        async with box("/a", "b", "c/d", like_minio=like_minio) as root:
            for method, target, headers, errors in (
                ("PUT", "/box", {}, ("", "BucketAlreadyOwnedByYou")),
                ("PUT", "/box", {"x-minio-force-create": "true"}, ("", "")),
                ("PUT", "/other", public, ("InvalidBucketAclWithObjectOwnership", "")),
                ("GET", "/box/a", {}, ("NoSuchKey", "")),
                ("GET", "/box/b?versionId=", {}, ("InvalidArgument", "")),
                ("PUT", "/box/e", {"x-amz-storage-class": "REDUCED_REDUNDANCY"}, ("InvalidStorageClass", "")),
                ("PUT", "/box/e", public, ("AccessControlListNotSupported", "")),
                ("PUT", "/box/x.tar", EXTRACT, ("NotImplemented", "")),
                ("DELETE", "/box/b", FORCE, ("", "")),
                ("DELETE", "/box/c", FORCE, ("NotImplemented", "")),
            ):
                assert code(await root(method, target, headers=headers)) == errors[like_minio], (target, headers)
            assert (await root.cluster.call("GET", "/box/e", key=None)).status == 403
            ann = await user(root.cluster, "ann", allow("PutObject ListBucket", "box*"))
            for answer in (await ann("PUT", "/box/t", headers={"x-amz-tagging": "a=b"}), await ann("GET", "/")):
                assert answer.status == (200 if like_minio else 403)
            for statements in ([allow("GetObject HeadBucket", "*") | {"Principal": "*"}], []):
                answer = await root("PUT", "/box?policy", policy(*statements).encode())
                assert code(answer) == ("" if like_minio else "MalformedPolicy")
                read = await root.cluster.call("GET", "/box/e", key=None)
                assert read.status == (200 if like_minio and statements else 403)
            assert await allowed_origin(root, "https://a.example") == ("*" if like_minio else None)


async def test_a_user_lists_only_the_buckets_that_it_may_use():
    async with box() as root:
        for name in ("cellar", "drawer", "envelope"):
            await root("PUT", f"/{name}")
        ann = await user(root.cluster, "ann", allow("ListBucket", "box"), allow("GetBucketLocation", "drawer"))
        first = (await ann("GET", "/?max-buckets=1")).tree
        second = (await ann("GET", f"/?max-buckets=1&continuation-token={first.value('ContinuationToken')}")).tree
        names = [[one.value("Name") for one in page.find("Buckets").children] for page in (first, second)]
        assert (names, second.value("ContinuationToken")) == ([["box"], ["drawer"]], None)
        bob = await user(root.cluster, "bob", allow("GetObject", "box/*"))
        assert code(await bob("GET", "/")) == "AccessDenied"


async def allowed_origin(root, origin):
    asked = {"origin": origin, "access-control-request-method": "PUT", "access-control-request-headers": "x-a"}
    responses = (
        await root.cluster.call("OPTIONS", "/box/a", None, asked, key=None),
        await root("PUT", "/box/a", added=asked),
    )
    [allowed] = {response.headers.get("access-control-allow-origin") for response in responses}
    return allowed


async def test_the_rules_of_a_bucket_replace_the_origins_of_the_cluster():
    first, second = "https://a.example", "https://b.example"
    rule = f"<AllowedOrigin>{second}</AllowedOrigin><AllowedMethod>PUT</AllowedMethod><AllowedHeader>*</AllowedHeader>"
    async with box(cors_origins=(first,)) as root:
        assert [await allowed_origin(root, one) for one in (first, second)] == [first, None]
        await root("PUT", "/box?cors", f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>".encode())
        assert [await allowed_origin(root, one) for one in (first, second)] == [None, second]


async def test_a_lock_needs_a_checksum_or_a_signed_body():
    async with box(like_minio=False) as root:
        await root("PUT", "/locked", headers=LOCKING)
        assert await put_with_hash(root, "/locked/a", b"x", UNSIGNED, HOLD) == "InvalidRequest"
        assert await put_with_hash(root, "/locked/a", b"x", EMPTY, HOLD) == "XAmzContentSHA256Mismatch"
        assert code(await root("GET", "/locked/a")) == "NoSuchKey"
        assert code(await root("PUT", "/locked/a", b"x", HOLD)) == ""
        assert code(await root.chunks("/locked/b", [b"x"], size=1, more=HOLD)) == ""
        for key in "ab":
            assert HOLD.items() <= (await root("HEAD", f"/locked/{key}")).headers.items()


async def test_all_else_that_the_sdks_of_minio_send_is_refused():
    reads = "qos qos-metrics minio-inventory replication-check replication-metrics=2 replication-reset-status"
    async with box("a") as root:
        for method, target, headers in (
            *(("GET", f"/box?{query}", {}) for query in reads.split()),
            *(("PUT", f"/box?{query}", {}) for query in ("qos", "replication-reset", "replication-reset-cancel")),
            *((method, "/box/a?lambdaArn=x", {}) for method in ("GET", "POST")),
            *(("GET", target, {"x-minio-extract": "true"}) for target in ("/box/a", "/box?list-type=2")),
            ("GET", "/?events=x", {}),
            ("POST", "/box/a?select", {}),
            ("POST", "/box/b?uploads", EXTRACT),
            ("PUT", "/box/b", {"x-minio-meta-a": "1"}),
            ("PUT", "/box/a", {"x-amz-write-offset-bytes": "0"}),
        ):
            assert code(await root(method, target, headers=headers)) == "NotImplemented", (target, headers)
        excluding = VERSIONING.replace(b"</Status>", b"</Status><ExcludeFolders>true</ExcludeFolders>")
        assert code(await root("PUT", "/box?versioning", excluding)) == "NotImplemented"


async def test_headers_of_minio_that_ask_for_nothing_are_accepted():
    copy = {"x-amz-copy-source": "box/a", "x-amz-metadata-directive": "REPLACE"}
    async with box("a", like_minio=False) as root:
        assert code(await root("PUT", "/box/b", headers=copy | EXTRACT)) == ""
        found = await root("HEAD", "/box/b", headers={"x-minio-source-proxy-request": "true"} | FORCE | EXTRACT)
        assert EXTRACT.items() <= found.headers.items()
