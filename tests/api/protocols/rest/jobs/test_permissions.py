"""A job does no more than its starter may do key by key, by the rules in force."""

import re
from urllib.parse import urlencode

import pytest

from api.core.access.principal import account_id
from cluster.config import S3Config
from tests.api.operator.administrators import policy, root_of, statement
from tests.api.protocols.rest.jobs.site import RENAME, RESTORE, B, counted, running_site
from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import ACCESS, SECRET, refused

EVERYTHING = statement("Allow", "s3:*", "trilith:ReadSnapshots", "trilith:CreateSnapshots")


def deny(action, keys="*", **more):
    return statement("Deny", action, Resource=f"arn:aws:s3:::photos/{keys}", **more)


def skipped(job):
    return [skip["key"] for skip in job["skipped"]]


@pytest.mark.exhaustive
async def test_a_restore_skips_the_keys_that_its_starter_may_not_change():
    async with running_site(s3=S3Config(new_buckets="acls")) as site:
        root, s3 = await root_of(site.cluster), Client(site.cluster, ACCESS, SECRET)
        await root.operate("POST", "/kms", {"name": "pay"})
        await site.put("fine", "unreadable", "unwritable", "remote")
        for key, headers in (
            ("tagged", {"x-amz-tagging": "a=b"}),
            ("secret", {"x-amz-tagging": "secret=yes"}),
            ("public", {"x-amz-acl": "public-read"}),
            ("paid", {"x-amz-server-side-encryption": "aws:kms", "x-amz-server-side-encryption-aws-kms-key-id": "pay"}),
        ):
            assert (await s3("PUT", f"/photos/{key}", b"good", headers)).status == 200
        await site.snapshot()
        good = await site.contents()
        await site.delete(*good)
        await site.put("new", "undeletable")
        ann = await root.add_user(
            "ann",
            EVERYTHING,
            deny("s3:GetObject", "unreadable"),
            deny("s3:GetObject", Condition={"StringEquals": {"s3:ExistingObjectTag/secret": "yes"}}),
            deny("s3:PutObject", "unwritable"),
            deny("s3:PutObject", "remote", Condition={"IpAddress": {"aws:SourceIp": "127.0.0.1/32"}}),
            deny("s3:PutObjectTagging", "tagged"),
            deny("s3:PutObjectAcl"),
            deny("s3:DeleteObject", "undeletable"),
        )
        job = await site.run(RESTORE, ann.key)
        assert skipped(job) == [
            "paid",
            "public",
            "remote",
            "secret",
            "tagged",
            "undeletable",
            "unreadable",
            "unwritable",
        ]
        assert (job["reasons"], [*await site.contents()]) == ({"AccessDenied": 8}, ["fine", "undeletable"])
        clone = await site.run({"kind": "clone", "into": "copy", "at": "good"}, ann.key)
        assert skipped(clone) == ["paid", "secret", "unreadable"]
        assert (await site.cluster.call("GET", "/buckets/copy/objects/public", key=None)).status == 401

        assert counted(await site.run(RESTORE)) == {"created": 7, "deleted": 1, "unchanged": 1}
        assert await site.contents() == good
        assert (await site.cluster.call("GET", f"{B}/objects/public", key=None)).status == 200


async def test_starting_seeing_and_cancelling_need_their_permissions():
    clone = {"kind": "clone", "into": "copy"}
    async with running_site() as site:
        root = await root_of(site.cluster)
        await site.put("a/1", "a/2", "a/3")
        await site.snapshot()
        lacking = [
            ("s3:ListBucket", [RESTORE, RENAME, clone]),
            ("trilith:ReadSnapshots", [RESTORE, clone]),
            ("trilith:CreateSnapshots", [RESTORE, clone]),
            ("s3:CreateBucket", [clone]),
            ("s3:DeleteObject", [RENAME]),
        ]
        for number, (action, orders) in enumerate(lacking):
            user = await root.add_user(f"u{number}", EVERYTHING, statement("Deny", action))
            for order in orders:
                refused(await site.send("POST", "/jobs", order, user.key), 403, "AccessDenied")
        refused(await site.send("POST", "/jobs", RENAME, None), 401, "Unauthorized")
        some = statement("Allow", "s3:*", Resource=[f"arn:aws:s3:::photos{rest}" for rest in ("", "/?/1", "/?/2")])
        partial = await root.add_user("partial", some)
        refused(await site.send("POST", "/jobs", RENAME, partial.key), 403, "AccessDenied")

        own = {"Condition": {"StringLike": {"s3:prefix": ["a/*", "z/*"]}}}
        ann = await root.add_user("ann", statement("Allow", "s3:*Object"), statement("Allow", "s3:ListBucket", **own))
        other = {"Condition": {"StringLike": {"s3:prefix": "b/*"}}}
        bob = await root.add_user("bob", statement("Allow", "s3:*Object"), statement("Allow", "s3:ListBucket", **other))
        path = f"/jobs/{(await site.done('POST', '/jobs', RENAME, ann.key))['id']}"
        assert [len((await site.done("GET", "/jobs", key=one.key))["jobs"]) for one in (ann, partial, bob)] == [1, 1, 0]
        refused(await site.send("GET", path, key=bob.key), 404, "NoSuchJob")
        refused(await site.send("DELETE", path, key=partial.key), 403, "AccessDenied")
        assert (await site.done("DELETE", path, key=ann.key))["state"] == "cancelled"


@pytest.mark.parametrize("decides_ahead", [False, True])
async def test_a_job_loses_what_its_starter_loses(decides_ahead):
    async with running_site() as site:
        steward = site.new_steward() if decides_ahead else None
        root = await root_of(site.cluster)
        await site.put(*"abcdefg")
        await site.snapshot()
        await site.delete(*"abcdefg")
        ann = await root.add_user("ann", EVERYTHING)
        job = await site.done("POST", "/jobs", RESTORE, ann.key)
        await site.turn(steward)
        await root.done("PutUserPolicy", UserName="ann", PolicyName="no", PolicyDocument=policy(deny("s3:*", "c")))
        for _ in range(1 + decides_ahead):  # the batch that was decided before the change is refused
            await site.turn(steward)
        access_key = ann.key["authorization"].split()[1].partition(":")[0]
        await root.done("DeleteAccessKey", UserName="ann", AccessKeyId=access_key)
        job = await site.finish(job, steward)
        assert (job["state"], job["error"].partition(":")[0]) == ("failed", "InvalidCredentials")
        assert (skipped(job), [*await site.contents()]) == (["c"], ["a", "b", "d"])
        await site.done("DELETE", "/snapshots/good")


async def test_temporary_credentials_keep_their_limits_in_a_job():
    async with running_site() as site:
        await site.put("a", "b")
        await site.snapshot()
        await site.delete("a", "b")
        root = await root_of(site.cluster)
        anybody = {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": account_id(ACCESS)}}
        role = (await root.done("CreateRole", RoleName="r", AssumeRolePolicyDocument=policy(anybody)))["Role"]
        await root.done("PutRolePolicy", RoleName="r", PolicyName="all", PolicyDocument=policy(EVERYTHING))
        ann = await root.add_user("ann", statement("Allow", "sts:AssumeRole"))
        form = {"Action": "AssumeRole", "Version": "2011-06-15", "RoleArn": role["Arn"], "RoleSessionName": "guest"}
        form["Policy"] = policy(EVERYTHING, deny("s3:PutObject", "b"))
        sts = Client(site.cluster, *ann.key["authorization"].split()[1].split(":"), service="sts")
        answer = await sts("POST", "/", urlencode(form).encode(), {"content-type": "application/x-www-form-urlencoded"})
        made = dict(re.findall(r"<(\w+)>([^<]+)<", answer.body.decode()))
        key = {"authorization": f"Bearer {made['AccessKeyId']}:{made['SecretAccessKey']}"}
        job = await site.run(RESTORE, key | {"x-amz-security-token": made["SessionToken"]})
        assert (counted(job), skipped(job)) == ({"created": 1, "skipped": 1}, ["b"])


async def test_a_rename_locks_no_key_that_its_starter_may_not_change():
    async with running_site() as site:
        root = await root_of(site.cluster)
        await site.put("a/1", "a/2", "a/3")
        ann = await root.add_user("ann", EVERYTHING)

        async def restrict(keys):
            await root.done("PutUserPolicy", UserName="ann", PolicyName="no", PolicyDocument=policy(deny("s3:*", keys)))

        for folder in ("a/private/", "z/private/"):
            await restrict(f"{folder}*")
            assert (
                "every key under"
                in refused(await site.send("POST", "/jobs", RENAME, ann.key), 403, "AccessDenied")["message"]
            )
        await restrict("other/*")
        job = await site.done("POST", "/jobs", RENAME, ann.key)
        await restrict("z/private/*")
        await site.turn()
        assert (await site.done("GET", f"/jobs/{job['id']}"))["state"] == "failed"
        await site.put("z/private/1")
