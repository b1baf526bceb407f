"""Botocore parses a response with late headers like that of a quick operation. On a whole cluster."""

import sys
from collections.abc import Callable
from typing import Any

import pytest
import trio
from botocore.config import Config
from botocore.exceptions import ClientError
from botocore.session import get_session

from api.protocols.s3.protocol import long_responses
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster

ONLY_LATE = {"transfer-encoding", "x-in-progress"}
ONLY_QUICK = {"content-length"}

type Found = dict[str, dict[str, Any]]


def calls(s3: Any) -> Found:
    """The responses of the operations that can be slow."""
    of = {"Bucket": "versions", "Key": "b"}
    upload = s3.create_multipart_upload(**of)["UploadId"]
    copied = s3.upload_part_copy(**of, UploadId=upload, PartNumber=1, CopySource="versions/a")
    with pytest.raises(ClientError, match="InvalidPart"):
        s3.complete_multipart_upload(
            **of, UploadId=upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": '"0"'}]}
        )
    part = {"PartNumber": 1, "ETag": copied["CopyPartResult"]["ETag"]}
    return {
        "CopyObject": s3.copy_object(**of, CopySource="versions/a"),
        "UploadPartCopy": copied,
        "CompleteMultipartUpload": s3.complete_multipart_upload(
            **of, UploadId=upload, MultipartUpload={"Parts": [part]}
        ),
    }


def headers(answer: dict[str, Any]) -> set[str]:
    return set(answer["ResponseMetadata"]["HTTPHeaders"])


async def test_late_responses_have_the_same_headers_as_quick_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_cluster() as cluster, served(cluster) as access:

        def connected() -> Any:
            return get_session().create_client(
                "s3",
                region_name="us-east-1",
                endpoint_url=access.endpoint,
                aws_access_key_id=ACCESS,
                aws_secret_access_key=SECRET,
                config=Config(retries={"total_max_attempts": 1}, s3={"addressing_style": "path"}),
            )

        def prepare() -> Any:
            s3 = connected()
            s3.create_bucket(Bucket="versions")
            s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
            s3.put_object(Bucket="versions", Key="a", Body=b"data")
            return s3

        async def run[T](what: Callable[[], T]) -> T:
            return await trio.to_thread.run_sync(what)

        s3 = await run(prepare)
        quick = await run(lambda: calls(s3))
        monkeypatch.setattr(long_responses, "RESPONSE_DELAY_S_MAX", 0.0)
        monkeypatch.setattr(long_responses, "KEEPALIVE_S", 0.0001)
        monkeypatch.setattr("http.client._MAXHEADERS", sys.maxsize)  # at this rate, a slow disk exceeds the limit
        late = await run(lambda: calls(s3))
        for name, answer in quick.items():
            assert headers(late[name]) - ONLY_LATE == headers(answer) - ONLY_QUICK
            assert late[name].keys() == answer.keys()
        assert {"VersionId", "CopySourceVersionId"} <= late["CopyObject"].keys()
        monkeypatch.setattr(long_responses, "OPEN_HEADERS_S_MAX", 0.0)
        last = await run(lambda: calls(s3))
        assert last["CopyObject"]["CopyObjectResult"]["ETag"] == quick["CopyObject"]["CopyObjectResult"]["ETag"]
        assert last["CompleteMultipartUpload"]["ETag"] == quick["CompleteMultipartUpload"]["ETag"]
        s3.close()
