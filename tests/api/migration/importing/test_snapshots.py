"""An import copies the current state of a bucket, and says that it leaves out the past."""

import json

from api.client.s3 import S3Client
from tests.api.migration.importing.between_clusters import _environment, blocking, run  # noqa: F401 - a fixture
from tests.api.migration.importing.buckets import content, put
from trilith._client.settings import ConnectionSettings


@blocking
def test_the_snapshots_of_the_source_are_named_in_the_report(
    source: ConnectionSettings, target: ConnectionSettings, old: S3Client, new: S3Client
) -> None:
    with old.rest_client() as rest:
        old.call("PUT", "/box").body()
        put(old, "box", "key", b"old")
        rest.send_json("POST", "/buckets/box/snapshots", b'{"label": "monday"}').body()
        put(old, "box", "key", b"new")
        [line] = json.loads(run(source, target, "--json").stdout)["not_copied"]
        assert line.startswith("box: its snapshots and its history")
        assert list(content(new, "box")) == list(content(old, "box"))
