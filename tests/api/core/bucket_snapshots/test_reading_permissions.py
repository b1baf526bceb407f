"""Who may read snapshots: today's rules of the bucket decide, and one more action is needed."""

from tests.api.core.bucket_snapshots.aliases import snapshot
from tests.api.protocols.s3.example_requests import NO_BLOCK, OWNERSHIP, TAGS
from tests.api.protocols.s3.permissions.users import allow, policy, root_of, user
from tests.api.protocols.s3.signed_client import two_users
from tests.api.whole_cluster import running_cluster

PAST = {"Effect": "Allow", "Action": "trilith:ReadSnapshots", "Resource": "arn:aws:s3:::default"}
ALL_OF_S3 = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}


async def test_all_of_s3_does_not_open_the_past_and_the_past_opens_nothing_by_itself():
    async with running_cluster() as cluster:
        await cluster.put("/objects/k", b"old")
        alias = await snapshot(cluster.apps.meta)
        await cluster.call("DELETE", "/objects/k")
        both = await user(cluster, "both", ALL_OF_S3, PAST)
        assert (await both("GET", f"/{alias}/k")).body == b"old"
        assert (await both("GET", f"/{alias}/missing")).code == "NoSuchKey"
        for client in (await user(cluster, "present", ALL_OF_S3), await user(cluster, "past", PAST)):
            for target in ("/k", "/missing", "", "?versions", "?location", "/k?tagging"):
                answer = await client("GET", f"/{alias}{target}")
                assert (answer.code, b"trilith:ReadSnapshots" in answer.body) == ("AccessDenied", True)
            assert (await client("PUT", "/default/k", b"", {"x-amz-copy-source": f"{alias}/k"})).code == "AccessDenied"


async def test_prefixes_and_denials_of_today_apply_to_the_past():
    async with running_cluster() as cluster:
        root = root_of(cluster)
        for key in ("open/a", "open/b", "open/c", "open/tagged-then", "open/tagged-now", "closed/a"):
            await cluster.put(f"/objects/{key}", b"x")
        await root("PUT", "/default/open/tagged-then?tagging", TAGS.format("secret").encode())
        alias = await snapshot(cluster.apps.meta)
        await root("DELETE", "/default/open/tagged-then")
        await root("PUT", "/default/open/tagged-now?tagging", TAGS.format("secret").encode())
        reader = await user(
            cluster,
            "reader",
            PAST,
            allow("GetObject GetObjectTagging PutObject", "default/open/*"),
            allow("ListBucket", "default", StringLike={"s3:prefix": "open/*"}),
            allow("GetObject", "default/*", "Deny", StringEquals={"s3:ExistingObjectTag/secret": "1"}),
            allow("PutObject", "default/*", "Deny", StringLike={"s3:x-amz-copy-source": "default/open/c"}),
        )
        assert (await reader("GET", f"/{alias}/open/b")).status == 200
        denial = allow("GetObject", "default/open/b", "Deny") | {"Principal": "*"}
        await root("PUT", "/default?policy", policy(denial).encode())
        expected = {"/open/a": 200, "?prefix=open%2F": 200, "/open/missing": 404}
        expected |= dict.fromkeys(("", "/closed/a", "/closed/missing", "/open/b"), 403)
        expected |= dict.fromkeys(("/open/tagged-then", "/open/tagged-now"), 403)
        assert {target: (await reader("GET", f"/{alias}{target}")).status for target in expected} == expected
        for key, status in (("a", 200), ("c", 403)):
            copied = await reader("PUT", "/default/open/copy", b"", {"x-amz-copy-source": f"{alias}/open/{key}"})
            assert copied.status == status
        renaming = {"x-amz-rename-source": "/default/open/tagged-now"}
        assert (await root("PUT", "/default/renamed?renameObject", b"", renaming)).status == 200
        assert (await reader("GET", f"/{alias}/open/tagged-now")).status == 403


async def test_a_public_bucket_a_website_and_an_old_acl_do_not_open_the_past():
    async with two_users() as users:
        ann, everything = users.ann, {"Effect": "Allow", "Principal": "*", "Resource": "arn:aws:s3:::anns*"}
        await ann("PUT", "/anns?publicAccessBlock", NO_BLOCK.encode())
        await ann("PUT", "/anns?ownershipControls", OWNERSHIP.format("ObjectWriter").encode())
        await ann("GET", "/anns/k")  # the API process learns of the change
        await ann("PUT", "/anns/k", b"old", {"x-amz-acl": "public-read"})
        await users.cluster.put("/buckets/anns/website", b'{"index": "k"}')
        assert (await users.anonymous("GET", "/anns/k")).body == b"old"
        alias = await snapshot(users.cluster.apps.meta, "anns")
        await ann("DELETE", "/anns/k")
        assert (await ann("GET", f"/{alias}/k")).body == b"old"
        for actions, status in (
            (["*", "s3:*"], 403),
            (["trilith:ReadSnapshots"], 403),
            (["trilith:ReadSnapshots", "s3:GetObject"], 200),
        ):
            assert (await ann("PUT", "/anns?policy", policy(everything | {"Action": actions}).encode())).status == 204
            page = await users.anonymous("GET", "/", headers={"host": f"{alias}.s3-website.localhost"})
            answers = page, await users.anonymous("GET", f"/{alias}/k"), await users.bob("GET", f"/{alias}/k")
            assert [answer.status for answer in answers] == [status] * 3, actions
