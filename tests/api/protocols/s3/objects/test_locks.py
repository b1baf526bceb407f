"""Object lock through S3 and REST: what is stored, what is refused with which error, and which permissions it needs."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from api.runtime.http.timestamps import parse_iso_ms
from metaraft.protocol.locks import DAY_MS
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.example_requests import HOLD, LOCK, RETENTION
from tests.api.protocols.s3.local_dialect import completion, md5, sha256
from tests.api.protocols.s3.objects.lock_requests import HELD, LATE, MODE, SOON, UNTIL, default, retained
from tests.api.protocols.s3.permissions.users import allow, root_of, user
from tests.api.protocols.s3.signed_client import Client, code
from tests.api.whole_cluster import running_cluster

BYPASS = {"x-amz-bypass-governance-retention": "true"}
VERSIONING = "<VersioningConfiguration><Status>{}</Status></VersioningConfiguration>"


@asynccontextmanager
async def locked_bucket(**options) -> AsyncIterator[Client]:
    async with running_cluster(**{"chunkds": 0, **options}) as cluster:
        root = root_of(cluster)
        assert code(await root("PUT", "/box", headers={"x-amz-bucket-object-lock-enabled": "true"})) == ""
        yield root


async def put(s3: Client, target: str, body: str = "data", headers=None) -> str:
    return code(await s3("PUT", target, body.encode(), {"content-md5": md5(body.encode()), **(headers or {})}))


async def version(s3: Client, key: str, headers=None) -> str:
    """Store an object, and return the target of its version."""
    assert await put(s3, f"/box/{key}", headers=headers) == ""
    return f"/box/{key}?versionId={(await s3('HEAD', f'/box/{key}')).headers['x-amz-version-id']}"


async def lock_of(s3: Client, target: str) -> tuple[str | None, ...]:
    answer = await s3("HEAD", target)
    assert answer.status == 200
    return tuple(answer.headers.get(name) for name in (MODE, UNTIL, HELD))


async def delete_all(s3: Client, targets: list[str], headers=None) -> list[str]:
    """DeleteObjects. Returns the keys that were refused."""
    pairs = [target.removeprefix("/box/").split("?versionId=") for target in targets]
    objects = "".join(f"<Object><Key>{key}</Key><VersionId>{which}</VersionId></Object>" for key, which in pairs)
    body = f"<Delete>{objects}</Delete>".encode()
    errors = (await s3("POST", "/box?delete", body, {"content-md5": md5(body), **(headers or {})})).tree.all("Error")
    assert all(error.value("Code") == "AccessDenied" and "object lock" in error.value("Message") for error in errors)
    return [error.value("Key") for error in errors]


async def test_no_way_to_delete_removes_a_protected_version() -> None:
    async with locked_bucket() as root:
        locks = {"comp": retained("COMPLIANCE"), "gov": retained("GOVERNANCE"), "held": {HELD: "ON"}}
        locks["both"] = locks["gov"] | locks["held"]
        targets = {key: await version(root, key, headers) for key, headers in locks.items()}
        for key, target in targets.items():
            assert await put(root, f"/box/{key}", "newer") == ""
            assert (await root("DELETE", f"/box/{key}")).headers["x-amz-delete-marker"] == "true"
            answer = await root("DELETE", target)
            assert (answer.status, code(answer)) == (403, "AccessDenied")
            rest = await root.cluster.call("DELETE", f"/buckets/box/objects/{key}?version={target.split('=')[1]}")
            assert (rest.status, rest.json["code"]) == (409, "ObjectLocked")
        free = await version(root, "free")
        assert await delete_all(root, [*targets.values(), free]) == list(targets)
        assert await delete_all(root, [*targets.values()], BYPASS) == ["comp", "held", "both"]
        assert [(await root("GET", target)).status for target in (*targets.values(), free)] == [200, 404, 200, 200, 404]
        assert code(await root("DELETE", "/box")) == "BucketNotEmpty"
        assert await put(root, f"{targets['both']}&legal-hold", HOLD.format("OFF")) == ""
        assert code(await root("DELETE", targets["both"])) == "AccessDenied"
        assert code(await root("DELETE", targets["both"], headers=BYPASS)) == ""


async def test_a_retention_is_only_extended_unless_a_bypass_overrides_governance() -> None:
    async with locked_bucket() as root:
        for mode, other in (("GOVERNANCE", "COMPLIANCE"), ("COMPLIANCE", "GOVERNANCE")):
            for weaker in (RETENTION.format(mode, SOON), RETENTION.format(other, LATE), "<Retention/>"):
                target = await version(root, "key", retained(mode))
                assert await put(root, f"{target}&retention", RETENTION.format(mode, LATE)) == ""
                assert await put(root, f"{target}&retention", weaker) == "AccessDenied"
                shown = (await root("GET", f"{target}&retention")).tree
                assert (shown.value("Mode"), shown.value("RetainUntilDate")) == (mode, LATE)
                expected = "" if mode == "GOVERNANCE" else "AccessDenied"
                assert await put(root, f"{target}&retention", weaker, BYPASS) == expected
                assert (await lock_of(root, target) == (mode, LATE, None)) == bool(expected)


async def test_each_way_to_write_gets_the_default_or_its_own_lock_and_never_that_of_a_source() -> None:
    async with locked_bucket(chunkds=3) as root:
        await version(root, "source", retained("COMPLIANCE", LATE) | {HELD: "ON"})

        async def written(headers: dict[str, str]) -> AsyncIterator[tuple[str | None, ...]]:
            checked = headers | {"content-md5": md5(b"x")}
            upload = (await root("POST", "/box/parts?uploads", headers=headers)).tree.value("UploadId")
            etag = (await root("PUT", f"/box/parts?partNumber=1&uploadId={upload}", b"x")).headers["etag"]
            form = browser_forms.body(browser_forms.signed("box", {"key": "form", **headers}), b"x")
            await root("PUT", "/box/put", b"x", checked)
            await root("PUT", "/box/copy", headers=headers | {"x-amz-copy-source": "box/source"})
            await root("POST", f"/box/parts?uploadId={upload}", completion((1, etag)).encode())
            await root.cluster.call("POST", "/box", form, {"content-type": browser_forms.CONTENT_TYPE}, key=None)
            link = root.presign("PUT", "/box/link", headers | {"x-amz-checksum-sha256": sha256(b"x")})
            await root.cluster.call("PUT", link, b"x", key=None)
            for key in ("put", "copy", "parts", "form", "link"):
                yield await lock_of(root, f"/box/{key}")

        assert {lock async for lock in written({})} == {(None, None, None)}
        before = await version(root, "before")
        assert await put(root, "/box?object-lock", default("<Mode>GOVERNANCE</Mode><Days>2</Days>")) == ""
        assert await lock_of(root, before) == (None, None, None)
        assert {lock async for lock in written(retained("COMPLIANCE"))} == {("COMPLIANCE", SOON, None)}
        assert {(mode, hold) async for mode, _, hold in written({HELD: "ON"})} == {("GOVERNANCE", "ON")}
        created = (await root.cluster.put("/buckets/box/objects/rest", b"x")).json["created"]
        assert parse_iso_ms((await lock_of(root, "/box/rest"))[1]) == parse_iso_ms(created) + 2 * DAY_MS


async def test_a_bucket_needs_versioning_for_object_lock_and_keeps_both() -> None:
    async with running_cluster() as cluster:
        root = root_of(cluster)
        await put(root, "/default/old")
        assert code(await root("GET", "/default?object-lock")) == "ObjectLockConfigurationNotFoundError"
        for part, body in (("retention", RETENTION.format("GOVERNANCE", SOON)), ("legal-hold", HOLD.format("ON"))):
            assert await put(root, f"/default/old?{part}", body) == "InvalidRequest"
            assert code(await root("GET", f"/default/old?{part}")) == "InvalidRequest"
        assert await put(root, "/default/new", headers=retained("GOVERNANCE")) == "InvalidRequest"
        assert await put(root, "/default/new", headers={HELD: "OFF"}) == ""
        assert code(await root("DELETE", "/default/new?versionId=null", headers=BYPASS)) == ""
        refused = await root("PUT", "/default?object-lock", LOCK.format("").encode())
        assert (refused.status, code(refused)) == (409, "InvalidBucketState")
        await put(root, "/default?versioning", VERSIONING.format("Enabled"))
        document = default("<Mode>COMPLIANCE</Mode><Years>3</Years>")
        assert await put(root, "/default?object-lock", document) == ""
        assert (await root("GET", "/default?object-lock")).body.decode().endswith(document.partition(">")[2])
        assert await put(root, "/default?versioning", VERSIONING.format("Suspended")) == "InvalidBucketState"
        for copies, status in ((1, 409), (2, 200)):
            assert (await cluster.call("PUT", "/buckets/default/copies", b'{"copies": %d}' % copies)).status == status
        assert await put(root, "/default/old?legal-hold", HOLD.format("ON")) == ""
        assert await put(root, "/default/old", "newer") == ""
        assert code(await root("DELETE", "/default/old?versionId=null")) == "AccessDenied"


INVALID_DOCUMENTS = [
    ("?object-lock", LOCK.format("").replace(">Enabled", ">Disabled"), "MalformedXML"),
    ("?object-lock", LOCK.format("<Rule/>"), "MalformedXML"),
    ("?object-lock", default("<Mode>GOVERNANCE</Mode><Days>1</Days><Years>1</Years>"), "MalformedXML"),
    ("?object-lock", default("<Mode>governance</Mode><Days>1</Days>"), "MalformedXML"),
    ("?object-lock", default("<Mode>GOVERNANCE</Mode><Days>one</Days>"), "MalformedXML"),
    ("?object-lock", default("<Mode>GOVERNANCE</Mode><Days>0</Days>"), "InvalidRetentionPeriod"),
    ("?object-lock", default("<Mode>GOVERNANCE</Mode><Years>-1</Years>"), "InvalidRetentionPeriod"),
    ("?object-lock", default("<Mode>GOVERNANCE</Mode><Years>101</Years>"), "InvalidRetentionPeriod"),
    ("?object-lock", default("<Mode>GOVERNANCE</Mode><DefaultEventHold/>"), "NotImplemented"),
    ("/key?retention", RETENTION.format("SOME", SOON), "MalformedXML"),
    ("/key?retention", RETENTION.format("GOVERNANCE", "soon"), "MalformedXML"),
    ("/key?retention", RETENTION.format("GOVERNANCE", "2020-01-01T00:00:00Z"), "InvalidArgument"),
    ("/key?retention", RETENTION.format("GOVERNANCE", "9999-12-31T23:00:00-12:00"), "InvalidRetentionPeriod"),
    ("/key?retention", "<Retention><Mode>GOVERNANCE</Mode></Retention>", "MalformedXML"),
    ("/key?retention", "<Retention><EventHold>ON</EventHold></Retention>", "NotImplemented"),
    ("/key?legal-hold", HOLD.format("on"), "MalformedXML"),
    ("/missing?legal-hold", HOLD.format("ON"), "NoSuchKey"),
]
INVALID_HEADERS = [
    {MODE: "GOVERNANCE"},
    {UNTIL: SOON},
    retained("SOME"),
    retained("GOVERNANCE", "soon"),
    retained("GOVERNANCE", "2020-01-01T00:00:00Z"),
    {HELD: "maybe"},
]


async def test_an_invalid_request_gets_the_error_of_s3_and_changes_nothing() -> None:
    async with locked_bucket() as root:
        await version(root, "key")
        for target, document, error in INVALID_DOCUMENTS:
            assert await put(root, f"/box{target}", document) == error, document
        for headers in INVALID_HEADERS:
            assert await put(root, "/box/new", headers=headers) == "InvalidArgument", headers
        link = root.presign("PUT", "/box/new", retained("GOVERNANCE"))
        assert code(await root.cluster.call("PUT", link, b"no checksum", key=None)) == "InvalidRequest"
        assert code(await root("GET", "/box/new")) == "NoSuchKey"
        assert b"Rule" not in (await root("GET", "/box?object-lock")).body
        for part in ("retention", "legal-hold"):
            assert code(await root("GET", f"/box/key?{part}")) == "NoSuchObjectLockConfiguration"
        marker = (await root("DELETE", "/box/key")).headers["x-amz-version-id"]
        assert await put(root, f"/box/key?legal-hold&versionId={marker}", HOLD.format("ON")) == "MethodNotAllowed"


async def test_each_part_of_a_lock_needs_its_own_right_in_both_dialects() -> None:
    async with locked_bucket() as root:
        cluster = root.cluster
        basic = [allow(action, "box/*") for action in ("PutObject", "GetObject", "GetObjectVersion", "DeleteObject*")]
        ann = await user(cluster, "ann", *basic, allow("CreateBucket", "*"))
        more = [allow(action, "box/*") for action in ("GetObjectRetention", "BypassGovernanceRetention")]
        limit = {"s3:object-lock-remaining-retention-days": "30000"}
        bob = await user(cluster, "bob", *basic, *more, allow("PutObjectRetention", "box/*", NumericLessThan=limit))

        async def rest(s3: Client, method: str, path: str, **body: str):
            key = {"authorization": f"Bearer {s3.access}:{s3.secret}"}
            return await cluster.call(
                method, f"/buckets/box/{path}", json.dumps(body).encode() if body else None, key=key
            )

        assert code(await ann("PUT", "/new", headers={"x-amz-bucket-object-lock-enabled": "true"})) == "AccessDenied"
        assert await put(ann, "/box/key", headers=retained("GOVERNANCE")) == "AccessDenied"
        assert await put(bob, "/box/key", headers={HELD: "ON"}) == "AccessDenied"
        assert await put(bob, "/box/key", headers=retained("GOVERNANCE", "2200-01-01T00:00:00Z")) == "AccessDenied"
        target = await version(bob, "key", retained("GOVERNANCE") | {HELD: "OFF"})
        for until, status in (("2200-01-01", 403), (SOON, 204)):
            assert (await rest(bob, "PUT", "retention?key=key", mode="GOVERNANCE", until=until)).status == status
        assert (await rest(bob, "PUT", "hold?key=key")).status == 403
        assert await lock_of(ann, target) == (None, None, None)
        assert await lock_of(bob, target) == ("GOVERNANCE", SOON, None)
        assert await lock_of(root, target) == ("GOVERNANCE", SOON, "OFF")
        assert "retention" not in (await rest(ann, "GET", "objects/key?metadata")).json
        shown = [(await rest(s3, "GET", "objects/key?metadata")).json for s3 in (ann, bob, root)]
        assert [one.get("lock_hidden") for one in shown] == [True, True, None]
        assert (await rest(bob, "GET", "objects/key?metadata")).json["retention"] == {
            "mode": "GOVERNANCE",
            "until": SOON,
        }

        by_rest = f"objects/key?bypass=true&version={target.split('=')[1]}"
        assert code(await ann("DELETE", target, headers=BYPASS)) == code(await bob("DELETE", target)) == "AccessDenied"
        assert await delete_all(ann, [target, await version(ann, "free")], BYPASS) == ["key"]
        assert [(await rest(s3, "DELETE", by_rest)).status for s3 in (ann, bob)] == [409, 204]
        assert code(await root("GET", target)) == "NoSuchVersion"


async def test_a_write_through_rest_that_asks_for_a_lock_by_the_headers_of_s3_stores_nothing() -> None:
    async with locked_bucket() as root:
        await version(root, "source")
        for method, path, headers in (
            ("PUT", "box/objects/key", retained("COMPLIANCE")),
            ("PUT", "box/objects/key", {HELD: "ON", "x-copy-source": "box/source"}),
            ("POST", "box/uploads?key=key", retained("COMPLIANCE")),
            ("PUT", "new", {"x-amz-bucket-object-lock-enabled": "true"}),
        ):
            answer = await root.cluster.call(method, f"/buckets/{path}", b"", headers)
            assert (answer.status, answer.json["code"]) == (400, "InvalidHeader")
        assert code(await root("GET", "/box/key")) == "NoSuchKey"


async def test_without_object_lock_a_retention_is_refused_and_a_bypass_has_no_effect() -> None:
    async with running_cluster(chunkds=0) as cluster:
        root = root_of(cluster)
        assert code(await root("PUT", "/box")) == ""
        await put(root, "/box?versioning", VERSIONING.format("Enabled"))
        assert await put(root, "/box/key", headers=retained("COMPLIANCE")) == "InvalidRequest"
        one, other = [await version(root, key, {HELD: "OFF"}) for key in ("one", "other")]
        assert code(await root("DELETE", one, headers=BYPASS)) == ""
        assert await delete_all(root, [other], BYPASS) == []
        assert code(await root("DELETE", "/box")) == ""
