"""What the source does without a setting is carried over, or named in the report."""

import json

import pytest

from api.client.s3 import S3Client
from api.migration.importing.behaviour import allows_every_origin
from cluster.config import S3Config
from tests.api.migration.importing.between_clusters import _environment, in_thread, read, run  # noqa: F401 - a fixture
from tests.api.migration.importing.buckets import put
from tests.api.protocols.s3.minio.packing import EXTRACT, packed
from tests.api.served_cluster import served
from tests.api.whole_cluster import running_cluster


async def between(test, old, new):
    async with (
        running_cluster(cluster_id="source", s3=old) as one,
        running_cluster(s3=new) as other,
        served(one) as source,
        served(other) as target,
    ):
        with S3Client(source) as there, S3Client(target) as here:
            await in_thread(lambda: there.call("PUT", "/box").body())
            await in_thread(
                test, there, here, lambda *more: json.loads(run(source, target, "box", "--json", *more).stdout)
            )


@pytest.mark.sample(every=3)
@pytest.mark.parametrize(("old", "new"), [(True, False), (True, True), (False, False)])
async def test_browsers_keep_their_access_and_leading_slashes_are_named(old, new):
    def test(_there, here, imported):
        for report in (imported("--plan")["buckets"][0], imported()):
            named = " ".join(report["differences"])
            assert ("leading slash" in named, "CORS" in named) == (old != new, old != new)
            assert "trilith export" in named
        assert allows_every_origin(here, "box") == old
        assert ("CORSRule" in read(here, "cors")) == (old != new)

    await between(test, S3Config(like_minio=old), S3Config(like_minio=new))


async def test_a_key_with_a_leading_slash_never_takes_the_place_of_another_object():
    def test(there, here, imported):
        put(there, "box", "/a", b"with a slash")
        put(there, "box", "a", b"without")
        [(name, reason)] = imported()["errors"].items()
        assert (name, "s3.like_minio" in reason) == ("box//a", True)
        assert here.call("GET", "/box/a").body() == b"without"

    await between(test, S3Config(), S3Config(like_minio=True))


async def test_an_archive_with_the_metadata_of_a_snowball_upload_is_not_unpacked():
    def test(there, here, imported):
        put(there, "box", "x.tar", packed("a"))
        copy = {"x-amz-copy-source": "box/x.tar", "x-amz-metadata-directive": "REPLACE"}
        there.call("PUT", "/box/x.tar", headers=copy | EXTRACT).body()
        report = imported()
        assert not report["errors"]
        assert "snowball-auto-extract" in json.dumps(report)
        assert here.call("GET", "/box/x.tar").body() == packed("a")

    await between(test, S3Config(), S3Config(like_minio=True))
