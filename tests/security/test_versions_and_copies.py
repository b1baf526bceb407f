"""Copies and versions need permissions of their own (S20)."""

from api.protocols.s3.protocol import xml
from tests.api.protocols.s3.local_dialect import completion, md5
from tests.api.protocols.s3.signed_client import ANN_DATA, BOB_DATA, code, session, two_users
from tests.security.anns_bucket import BOB, ENABLED, allow, set_policy, statement, use_acls

COPY = {"x-amz-copy-source": "/anns/k"}


async def test_s20_an_unreadable_object_cannot_be_copied() -> None:
    """By CopyObject and UploadPartCopy, by name and by version, whatever conditions hold."""
    async with two_users() as on:
        upload = await on.begin(on.ann, "/anns/parts")
        part = f"/anns/parts?partNumber=1&uploadId={upload}"
        more: tuple[dict[str, str], ...] = (
            {},
            {"x-amz-copy-source-if-match": "*"},
            {"x-amz-copy-source-if-none-match": "*"},
        )
        for source in (
            "/bobs/k",
            "bobs/k",
            "bobs/%6B",
            "%62obs/k",
            "bobs/k?versionId=null",
            "bobs//k",
            "bobs%2Fk",
            "bobs/n",
        ):
            for conditions in more:
                headers = {"x-amz-copy-source": source, **conditions}
                for answer in (
                    await on.ann("PUT", "/anns/stolen", headers=headers),
                    await on.ann("PUT", part, headers=headers),
                    await on.ann("PUT", part, headers=headers | {"x-amz-copy-source-range": "bytes=0-1"}),
                ):
                    assert (answer.status, code(answer)) == (403, "AccessDenied"), source
        for source in ("", "/", "bobs", "//bobs/k", "anns/k?versionId=", "anns/k?versionId=x", "a\\k"):
            answer = await on.ann("PUT", "/anns/stolen", headers={"x-amz-copy-source": source})
            assert 400 <= answer.status < 500, source
        assert (await on.ann("GET", "/anns/stolen")).status == 404


async def test_s20_conditions_on_the_source_of_a_copy_hold() -> None:
    async with two_users() as on:
        upload = await on.begin(on.ann, "/anns/copy")
        part = f"/anns/copy?partNumber=1&uploadId={upload}"
        for name, met, unmet in (
            ("x-amz-copy-source-if-match", "*", '"x"'),
            ("x-amz-copy-source-if-none-match", '"x"', "*"),
            ("x-amz-copy-source-if-modified-since", PAST, FUTURE),
            ("x-amz-copy-source-if-unmodified-since", FUTURE, PAST),
        ):
            for target in (part, "/anns/copy"):
                assert (await on.ann("PUT", target, headers=COPY | {name: unmet})).status == 412, name
            assert (await on.ann("GET", "/anns/copy")).status == 404
            parts = xml.parse((await on.ann("GET", f"/anns/copy?uploadId={upload}")).body, "ListPartsResult")
            assert not parts.all("Part")
            if name != "x-amz-copy-source-if-modified-since":  # a time in the future counts as none
                assert (await on.ann("PUT", "/anns/other", headers=COPY | {name: met})).status == 200, name


PAST, FUTURE = "Thu, 01 Jan 1970 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"


async def test_s20_a_copy_meets_a_condition_only_by_tags_that_it_gets() -> None:
    async with two_users() as on:
        red = {"Null": {"s3:RequestObjectTag/team": "false"}}
        permissions = ["s3:PutObject", "s3:PutObjectTagging"]
        await set_policy(on, statement(BOB, permissions, "/*", Condition=red))
        headers = {"x-amz-copy-source": "/bobs/k", "x-amz-tagging": "team=red"}
        assert (await on.bob("PUT", "/anns/copy", headers=headers)).status == 403
        assert (await on.ann("GET", "/anns/copy")).status == 404
        headers["x-amz-tagging-directive"] = "REPLACE"
        assert (await on.bob("PUT", "/anns/copy", headers=headers)).status == 200
        secret = {"StringEquals": {"s3:RequestObjectTag/team": "secret"}}
        deny = {**statement(BOB, "s3:PutObjectTagging", "/*", Condition=secret), "Effect": "Deny"}
        await set_policy(on, statement(BOB, permissions, "/*"), deny)
        for team, status in (("secret", 403), ("red", 200)):
            assert (await on.bob("PUT", "/bobs/tagged", b"x", {"x-amz-tagging": f"team={team}"})).status == 200
            copied = await on.bob("PUT", "/anns/tagged", headers={"x-amz-copy-source": "/bobs/tagged"})
            assert copied.status == status, team


async def test_s20_every_operation_on_a_version_is_authorized() -> None:
    document = b"<Delete><Object><Key>k</Key><VersionId>null</VersionId></Object></Delete>"
    async with two_users() as on:
        for method, target, body in (
            ("GET", "/bobs/k?versionId=null", b""),
            ("HEAD", "/bobs/k?versionId=null", b""),
            ("DELETE", "/bobs/k?versionId=null", b""),
            ("GET", "/bobs/k?attributes&versionId=null", b""),
            ("GET", "/bobs/k?tagging&versionId=null", b""),
            ("PUT", "/bobs/k?tagging&versionId=null", b"<Tagging><TagSet/></Tagging>"),
            ("GET", "/bobs?versions", b""),
            ("POST", "/bobs?delete", document),
        ):
            headers = {"content-md5": md5(body)} if method == "POST" else {}
            answer = await on.ann(method, target, body, headers)
            assert (answer.status, code(answer)) == (403, "AccessDenied"), target
        await on.check()


async def test_s20_copies_and_versions_need_permissions_of_their_own() -> None:
    """For a user, and for temporary credentials that have less than he."""
    async with two_users() as on:
        assert (await on.ann("PUT", "/anns?versioning", ENABLED)).status == 200
        version = (await on.ann("PUT", "/anns/k", b"new")).headers["x-amz-version-id"]
        upload = await on.begin(on.bob, "/bobs/copy")
        part = f"/bobs/copy?partNumber=1&uploadId={upload}"
        temporary = await session(on.bob)

        async def statuses() -> list[int]:
            found = []
            for client in (on.bob, temporary):
                sent = [
                    await client("GET", "/anns/k"),
                    await client("PUT", "/bobs/copy", headers=COPY),
                    await client("PUT", part, headers=COPY),
                    await client("GET", f"/anns/k?versionId={version}"),
                    await client("PUT", part, headers={"x-amz-copy-source": f"/anns/k?versionId={version}"}),
                    await client("GET", "/anns?versions"),
                    await client("GET", "/anns"),
                ]
                found.append([answer.status for answer in sent])
            assert found[0] == found[1]
            return found[0]

        assert await statuses() == [403] * 7
        for actions, expected in (
            ("s3:PutObject", [403] * 7),
            ("s3:GetObject", [200, 200, 200, 403, 403, 403, 403]),
            ("s3:GetObjectVersion", [403, 403, 403, 200, 200, 403, 403]),
        ):
            await allow(on, BOB, actions, "/*")
            assert await statuses() == expected, actions
        await allow(on, BOB, "s3:ListBucketVersions", "")
        assert await statuses() == [403, 403, 403, 403, 403, 200, 403]


async def test_s20_a_list_opens_one_version_and_not_the_older_ones() -> None:
    async with two_users() as on:
        await use_acls(on)
        assert (await on.ann("PUT", "/anns?versioning", ENABLED)).status == 200
        opened = {"x-amz-grant-read": 'id="bob-id"'}
        version = (await on.ann("PUT", "/anns/k", b"for Bob", opened)).headers["x-amz-version-id"]
        for target, status in (("k", 200), (f"k?versionId={version}", 200), ("k?versionId=null", 403)):
            answer = await on.bob("GET", f"/anns/{target}")
            assert answer.status == status, target
            copied = await on.bob("PUT", "/bobs/copy", headers={"x-amz-copy-source": f"/anns/{target}"})
            assert copied.status == status, target
        assert (await on.ann("GET", "/anns/k?versionId=null")).body == ANN_DATA


async def test_s20_ids_of_versions_and_uploads_are_valid_only_in_their_bucket() -> None:
    """A leaked id gives no access."""
    async with two_users() as on:
        for client, bucket in ((on.ann, "anns"), (on.bob, "bobs")):
            assert (await client("PUT", f"/{bucket}?versioning", ENABLED)).status == 200
        version = (await on.bob("PUT", "/bobs/k", BOB_DATA)).headers["x-amz-version-id"]
        upload = await on.begin(on.bob, "/bobs/u")
        part = await on.bob("PUT", f"/bobs/u?partNumber=1&uploadId={upload}", BOB_DATA)
        complete = completion((1, part.headers["etag"])).encode()
        for bucket in ("anns", "bobs"):
            for method, target, body in (
                ("GET", f"/{bucket}/k?versionId={version}", b""),
                ("PUT", f"/{bucket}/u?partNumber=1&uploadId={upload}", b"x"),
                ("GET", f"/{bucket}/u?uploadId={upload}", b""),
                ("POST", f"/{bucket}/u?uploadId={upload}", complete),
                ("DELETE", f"/{bucket}/u?uploadId={upload}", b""),
            ):
                answer = await on.ann(method, target, body)
                assert answer.status == (404 if bucket == "anns" else 403), target
                assert BOB_DATA not in answer.body
        source = {"x-amz-copy-source": f"anns/k?versionId={version}"}
        assert (await on.ann("PUT", "/anns/stolen", headers=source)).status == 404
        assert (await on.ann("DELETE", f"/anns/k?versionId={version}")).status == 204  # a missing version
        assert (await on.bob("POST", f"/bobs/u?uploadId={upload}", complete)).status == 200
        assert (await on.bob("GET", f"/bobs/k?versionId={version}")).body == BOB_DATA
