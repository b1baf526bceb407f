"""All that S3 lets one request say fits into a request's head: as botocore sends it, over a socket."""

from itertools import islice, product
from string import ascii_lowercase, digits
from urllib.parse import quote

import trio
from botocore.config import Config
from botocore.session import get_session

from tests.api.served_cluster import served
from tests.api.whole_cluster import running_cluster
from trilith._client.settings import ConnectionSettings

KEY = "\U0001f600" * 256
LETTER = "\U00010400"  # of 4 bytes, so of 12 when it is encoded

METADATA = {f"{first}{second}": "" for first, second in product(ascii_lowercase + "012", ascii_lowercase + digits)}
"""1,044 names of two characters; S3 allows 1,024 of them."""

TAGS = {f"{number}{LETTER * 127}": LETTER * 256 for number in range(10)}


def copy(access: ConnectionSettings, metadata: dict[str, str]) -> None:
    """Copy an object onto itself, with a new value for all that it carries."""
    client = get_session().create_client(
        "s3",
        endpoint_url=access.endpoint,
        aws_access_key_id=access.access_key,
        aws_secret_access_key=access.secret_key,
        region_name="us-east-1",
        config=Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}),
    )
    client.put_object(Bucket="default", Key=KEY, Body=b"x")
    client.copy_object(
        Bucket="default",
        Key=KEY,
        CopySource={"Bucket": "default", "Key": KEY},
        Metadata=metadata,
        MetadataDirective="REPLACE",
        Tagging="&".join(f"{quote(name)}={quote(value)}" for name, value in TAGS.items()),
        TaggingDirective="REPLACE",
        WebsiteRedirectLocation="/" + "a" * 2047,
    )


async def test_a_request_may_carry_all_that_s3_lets_it() -> None:
    metadata = dict(islice(METADATA.items(), 1024))
    async with running_cluster() as cluster, served(cluster) as access:
        await trio.to_thread.run_sync(copy, access, metadata)
        answer = await cluster.call("HEAD", f"/objects/{quote(KEY)}")
        found = {name.removeprefix("x-amz-meta-") for name in answer.headers if name.startswith("x-amz-meta-")}
        assert found == set(metadata)
