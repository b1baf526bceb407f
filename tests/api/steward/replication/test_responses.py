"""No response of a target makes the steward grow or wait without end."""

from contextlib import suppress
from functools import partial

import pytest
import trio

from api.client.s3_writes import list_stored_parts
from api.core.events.senders import Destination
from api.steward.replication.target import RESPONSE_BYTES_MAX, RemoteTarget
from cluster.errors import Unavailable
from metaraft.protocol.targets import Target

SAME_PAGE = b"<Parts><IsTruncated>true</IsTruncated><NextPartNumberMarker>1</NextPartNumberMarker></Parts>"


@pytest.mark.parametrize(
    ("header", "body", "reason"),
    [
        (b"", bytes(RESPONSE_BYTES_MAX + 1), "response has more than"),
        (b"x-amz-version-id: %b\r\n" % (b"v" * 60_000), b"<Parts/>", "upload id of more than"),
        (b"", SAME_PAGE, "does not end"),
    ],
    ids=["long body", "long id", "endless list"],
)
async def test_a_response_beyond_its_limit_is_an_error(header, body, reason):
    async def respond(stream):
        async for _ in stream:
            await stream.send_all(b"HTTP/1.1 200 OK\r\n%bcontent-length: %d\r\n\r\n%b" % (header, len(body), body))

    async def until_closed(stream):
        with suppress(trio.BrokenResourceError):
            await respond(stream)

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, until_closed, 0, host="127.0.0.1"))
        url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        remote = RemoteTarget(Target("far", "s3", url, bucket="data"), Destination(url, "key", "secret"))
        with pytest.raises(Unavailable, match=reason):
            await remote.run(lambda client: list(list_stored_parts(client, "/data/k", "upload")))
        nursery.cancel_scope.cancel()
