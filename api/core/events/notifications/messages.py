"""The messages that a target gets: events, S3's test event, and the notice of a gap."""

import hashlib
import secrets
import time
from typing import Any

import msgspec
import trio

from api.core.events.senders import Message, load
from api.core.events.targets import destination_of
from api.runtime.http.timestamps import iso_time
from cluster.errors import TrilithError, Unavailable
from cluster.sealing import Sealer
from metaraft.protocol.feed import Change, Gap
from metaraft.protocol.targets import Target

TEST_S = 20.0
"""The limit of a test. Each sender gives up earlier, with a better reason."""

_encode = msgspec.json.Encoder().encode


def stream_id(cluster_id: str, target: str) -> str:
    """The start of the ids of a target's messages. Several targets may lead to one receiver that drops repeated ids."""
    return f"{cluster_id[:8]}_{hashlib.sha256(target.encode()).hexdigest()[:12]}"


def event_message(stream: str, generation: int, bucket: str, change: Change, body: dict[str, Any]) -> Message:
    """The event of a change. Its revision identifies it in a cluster, and a restored cluster has another id."""
    replayed = generation if change.revision < generation else 0
    return Message(f"event_{stream}_{change.revision:016x}", f"{bucket}/{change.key}", _encode(body), replayed)


def gap_message(stream: str, bucket: str, generation: int, gap: Gap) -> Message:
    """The notice that events of a bucket are missing or undone, in the form of the test event."""
    notice = {
        "Service": "Trilith",
        "Event": "trilith:Gap",
        "Time": iso_time(gap.to_ms),
        "Bucket": bucket,
        "Reason": gap.reason,
        "From": iso_time(gap.from_ms),
        "To": iso_time(gap.to_ms),
        "Changes": gap.changes,
    }
    return Message(f"gap_{stream}_{generation:016x}_{bucket.replace('.', '_')}", f"{bucket}/", _encode(notice))


async def send_test(target: Target, sealer: Sealer, bucket: str, request_id: str) -> None:
    """Send S3's test event on a connection of its own. Raises Refused, Unavailable."""
    event: dict[str, object] = {
        "Service": "Amazon S3",
        "Event": "s3:TestEvent",
        "Time": iso_time(int(time.time() * 1000)),
        "Bucket": bucket,
        "RequestId": request_id,
        "HostId": "",
    }
    if target.format == "minio":
        event |= {"EventName": "s3:TestEvent", "Key": f"{bucket}/", "Records": []}
    kind, destination = await trio.to_thread.run_sync(load, target.kind), destination_of(target, sealer)
    failure: TrilithError | None = Unavailable("TargetFailed", f"the target did not respond within {TEST_S:.0f} s")
    with trio.move_on_after(TEST_S):
        async with kind.connect(destination) as sender:
            try:  # a sender's nursery would wrap the error in a group
                await sender.send(Message(f"test_{secrets.token_hex(12)}", f"{bucket}/", _encode(event)))
                failure = None
            except TrilithError as error:
                failure = error
    if failure is not None:
        raise failure
