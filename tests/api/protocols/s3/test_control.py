"""The tags of a bucket by S3 Control and in CreateBucket, called by botocore."""

from urllib.parse import urlsplit

import pytest
import trio

from api.core.access.call import Call
from api.core.access.principal import ANONYMOUS
from api.core.operations.buckets import Buckets
from api.core.operations.settings.tags import TAGS
from metaraft.protocol.model import Replicated
from tests.api.local_metadata import FakeMetadata
from tests.api.protocols.iam.sdk import ROOT, document, running_sdk

ARN = "arn:aws:s3:::photos"


def listed(**tags):
    return [{"Key": key, "Value": value} for key, value in tags.items()]


async def control(sdk, keys=ROOT):
    """A client of S3 Control, and the parameters that name the bucket. The account stays in the Host header, but the
    connection goes to the endpoint itself, so no name is resolved."""

    def connect_to_endpoint(request, **_):
        url = urlsplit(request.url)
        request.headers["Host"] = url.netloc
        request.url = url._replace(netloc=urlsplit(sdk.endpoint).netloc).geturl()

    client = sdk.client("s3control", keys)
    client.blocking.meta.events.register("before-send", connect_to_endpoint)
    return client, {"AccountId": (await sdk.client("sts").get_caller_identity())["Account"], "ResourceArn": ARN}


async def test_both_apis_have_the_same_tags():
    async with running_sdk() as sdk:
        s3, (api, bucket) = sdk.client("s3"), await control(sdk)
        await api.refused("NoSuchBucket", "list_tags_for_resource", 404, **bucket)
        await s3.create_bucket(Bucket="photos", CreateBucketConfiguration={"Tags": listed(team="blue", Team="red")})
        assert (await api.list_tags_for_resource(**bucket))["Tags"] == listed(team="blue", Team="red")
        await api.tag_resource(**bucket, Tags=listed(team="green", **{"å b/+": ""}))
        expected = listed(team="green", Team="red", **{"å b/+": ""})
        assert (await s3.get_bucket_tagging(Bucket="photos"))["TagSet"] == expected
        await api.untag_resource(**bucket, TagKeys=["å b/+", "team", "signature"])
        again = {"Bucket": "photos", "CreateBucketConfiguration": {"Tags": listed(other="tags")}}
        await s3.refused("BucketAlreadyOwnedByYou", "create_bucket", **again)
        await api.refused("InvalidTag", "tag_resource", **bucket, Tags=listed(**{f"k{n}": "" for n in range(50)}))
        await api.refused("InvalidTag", "tag_resource", **bucket, Tags=listed(**{"aws:own": ""}))
        assert (await api.list_tags_for_resource(**bucket))["Tags"] == listed(Team="red")
        await api.untag_resource(**bucket, TagKeys=["Team"])
        assert (await api.list_tags_for_resource(**bucket))["Tags"] == []
        await s3.refused("NoSuchTagSet", "get_bucket_tagging", Bucket="photos")

        await api.refused("AccessDenied", "list_tags_for_resource", **bucket | {"AccountId": "111122223333"})
        job = "arn:aws:s3:us-east-1:111122223333:job/1"
        await api.refused("InvalidURI", "list_tags_for_resource", **bucket | {"ResourceArn": job})
        await api.refused("NotImplemented", "list_access_points", 501, AccountId=bucket["AccountId"])
        forged, _ = await control(sdk, ROOT | {"SecretAccessKey": "wrong"})
        await forged.refused("SignatureDoesNotMatch", "untag_resource", **bucket, TagKeys=["a", "b"])
        await s3.create_bucket(Bucket="v20180820")
        await s3.put_object(Bucket="v20180820", Key=f"tags/{ARN}", Body=b"an object")
        assert (await s3.head_object(Bucket="v20180820", Key=f"tags/{ARN}"))["ContentLength"] == 9


async def test_each_call_needs_its_own_action_and_supplies_its_tags():
    async with running_sdk() as sdk:
        keys = await sdk.user("ann", document("s3:CreateBucket", "s3:*BucketTagging"))
        s3, (api, bucket) = sdk.client("s3", keys), await control(sdk, keys)
        blue, red = ({"Tags": listed(team=team)} for team in ("blue", "red"))
        message = await s3.refused("AccessDenied", "create_bucket", Bucket="photos", CreateBucketConfiguration=blue)
        assert "is not authorized to perform: s3:TagResource" in message

        async def allow(name, *actions, **more):
            policy = document(*actions, resource=ARN, **more)
            await sdk.client("iam").put_user_policy(UserName="ann", PolicyName=name, PolicyDocument=policy)

        await allow("tag", "s3:TagResource", Condition={"StringEquals": {"aws:RequestTag/team": "blue"}})
        await s3.refused("AccessDenied", "create_bucket", Bucket="photos", CreateBucketConfiguration=red)
        await allow("no", "s3:CreateBucket", effect="Deny", Condition={"Null": {"aws:TagKeys": "true"}})
        await s3.refused("AccessDenied", "create_bucket", Bucket="photos")
        await s3.create_bucket(Bucket="photos", CreateBucketConfiguration=blue)
        await api.tag_resource(**bucket, **blue)
        await api.refused("AccessDenied", "tag_resource", **bucket, **red)
        message = await api.refused("AccessDenied", "list_tags_for_resource", 403, **bucket)
        assert "is not authorized to perform: s3:ListTagsForResource" in message
        await api.refused("AccessDenied", "untag_resource", **bucket, TagKeys=["own"])
        await allow("untag", "s3:UntagResource", Condition={"ForAllValues:StringEquals": {"aws:TagKeys": "own"}})
        await api.untag_resource(**bucket, TagKeys=["own"])
        await api.refused("AccessDenied", "untag_resource", **bucket, TagKeys=["own", "team"])
        await allow("list", "s3:ListTagsForResource")
        assert (await api.list_tags_for_resource(**bucket))["Tags"] == blue["Tags"]


@pytest.mark.parametrize("before", [None, {"old": ""}])
async def test_concurrent_changes_of_tags_are_all_kept(before):
    buckets = Buckets(FakeMetadata(), Replicated(3), trio.current_time)
    call = Call(ANONYMOUS, trio.current_time() + 60, "")
    await buckets.create("photos", call)
    await TAGS.put(buckets, "photos", before, call)
    attempts = []

    async def add(key):
        def changed(tags):
            attempts.append(key)
            return (tags or {}) | {key: ""}

        await TAGS.update(buckets, "photos", changed, call, key)

    async with trio.open_nursery() as nursery:
        for key in "abcdefgh":
            nursery.start_soon(add, key)
    assert len(attempts) > 8
    assert await TAGS.get(buckets, "photos", call) == (before or {}) | dict.fromkeys("abcdefgh", "")
