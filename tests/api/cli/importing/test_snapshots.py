"""An import copies the present of a bucket, and says that it leaves out the past."""

import json

from api.client.s3 import S3Client
from tests.api.cli.importing.between_clusters import (
    _environment,  # noqa: F401 - a fixture
    in_thread,
    run,
    two_clusters,
)
from tests.api.cli.importing.buckets import content, put


async def test_the_snapshots_of_the_source_are_named_in_the_report() -> None:
    async with two_clusters() as (source, target):

        def test() -> None:
            with S3Client(source) as old, S3Client(target) as new, old.rest() as rest:
                old.call("PUT", "/box").body()
                put(old, "box", "key", b"old")
                rest.send_json("POST", "/buckets/box/snapshots", b'{"label": "monday"}').body()
                put(old, "box", "key", b"new")
                [line] = json.loads(run(source, target, "--json").stdout)["not_copied"]
                assert line.startswith("box: its snapshots and its history")
                assert list(content(new, "box")) == list(content(old, "box"))

        await in_thread(test)
