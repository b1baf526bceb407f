"""RenameObject, called by botocore."""

from datetime import UTC, datetime

import pytest

from tests.api.protocols.iam.sdk import Sdk
from tests.api.served_cluster import served
from tests.api.whole_cluster import running_cluster

PAST, FUTURE = datetime(2001, 1, 1, tzinfo=UTC), datetime(2099, 1, 1, tzinfo=UTC)
B = {"Bucket": "default"}


@pytest.mark.slow
async def test_a_rename_obeys_all_its_parameters():
    async with running_cluster() as cluster, served(cluster) as access:
        s3 = Sdk(cluster, access.endpoint).client("s3")

        async def keys():
            return [one["Key"] for one in (await s3.list_objects_v2(**B))["Contents"]]

        etag = (await s3.put_object(**B, Key="a é+", Body=b"a", Metadata={"by": "me"}, Tagging="t=1"))["ETag"]
        taken = (await s3.put_object(**B, Key="b", Body=b"b"))["ETag"]
        rename = B | {"Key": "b", "RenameSource": "default/a%20%C3%A9%2B"}
        for name, value in (
            ("DestinationIfMatch", etag),
            ("DestinationIfNoneMatch", "*"),
            ("DestinationIfModifiedSince", FUTURE),
            ("DestinationIfUnmodifiedSince", PAST),
            ("SourceIfMatch", taken),
            ("SourceIfMatch", ""),
            ("SourceIfNoneMatch", etag),
            ("SourceIfNoneMatch", "*"),
            ("SourceIfModifiedSince", FUTURE),
            ("SourceIfUnmodifiedSince", PAST),
        ):
            await s3.refused("PreconditionFailed", "rename_object", 412, **rename, **{name: value})
        await s3.refused("InvalidArgument", "rename_object", 400, **rename, ClientToken="t" * 65)
        assert await keys() == ["a é+", "b"]

        rename |= {"ClientToken": "once", "SourceIfMatch": etag, "DestinationIfMatch": taken}
        rename |= {"SourceIfNoneMatch": taken}
        for _ in range(2):
            await s3.rename_object(**rename)
            assert await keys() == ["b"]
        for other in ({"Key": "c"}, {"RenameSource": "default/b"}):
            await s3.refused("IdempotencyParameterMismatch", "rename_object", 400, **rename | other)
        await s3.refused("NoSuchKey", "rename_object", 404, **rename | {"ClientToken": "again"})
        found = await s3.head_object(**B, Key="b")
        assert (found["ETag"], found["Metadata"], found["TagCount"]) == (etag, {"by": "me"}, 1)

        await s3.put_bucket_versioning(**B, VersioningConfiguration={"Status": "Enabled"})
        for source, key in (("b", "c"), ("/c", "d"), ("/default/d", "d")):
            times = {"SourceIfModifiedSince": PAST, "SourceIfUnmodifiedSince": FUTURE}
            await s3.rename_object(**B, Key=key, RenameSource=source, **times)
        listed = await s3.list_object_versions(**B)
        assert [one["Key"] for one in listed["Versions"]] == ["b", "c", "d"]
        assert [one["Key"] for one in listed["DeleteMarkers"]] == ["b", "c"]
