"""The messages that are sent to a notification target: events, S3's test event, and messages that report lost
events.

After a restore, a duplicate event has a new id but the same `sequencer`. In MinIO's format, a message also has the
fields `EventName` and `Key`, and a record has `contentType` and `userMetadata` unless its version is gone by then. A
gap has the `EventName` `trilith:Gap` and no records, and later events follow even if a webhook rejects it.
"""

import hashlib
import secrets
import time
from typing import Any

import msgspec
import trio

from api.core.events.senders import GAP_EVENT, Message, load_sender_module
from api.core.events.targets import decrypt_target_destination
from api.runtime.http.timestamps import iso_time
from cluster.errors import TrilithError, Unavailable
from cluster.sealing import Sealer
from metaraft.protocol.feed import Change, FeedGap
from metaraft.protocol.targets import Target

TEST_TIMEOUT_S = 20.0
"""The timeout for sending a test event. Each sender times out earlier, with a more specific error."""

_encode = msgspec.json.Encoder().encode


def message_id_prefix(cluster_id: str, target: str) -> str:
    """Return the prefix for the ids of a target's messages.

    The prefix differs between targets, because several targets may share a receiver that drops duplicate ids.
    """
    return f"{cluster_id[:8]}_{hashlib.sha256(target.encode()).hexdigest()[:12]}"


def event_message(stream: str, generation: int, bucket: str, change: Change, body: dict[str, Any]) -> Message:
    """Return the message for a change. Its id is unique: revisions are unique in a cluster, and a restore changes the
    cluster id."""
    replayed = generation if change.revision < generation else 0
    return Message(f"event_{stream}_{change.revision:016x}", f"{bucket}/{change.key}", _encode(body), replayed)


def lost_events_message(stream: str, bucket: str, generation: int, gap: FeedGap, format_: str) -> Message:
    """Return a notice that some of a bucket's events were lost or rolled back. It has the same format as S3's test
    event."""
    notice: dict[str, object] = {
        "Service": "Trilith",
        "Event": GAP_EVENT,
        "Time": iso_time(gap.to_ms),
        "Bucket": bucket,
        "Reason": gap.reason,
        "From": iso_time(gap.from_ms),
        "To": iso_time(gap.to_ms),
        "Changes": gap.changes,
    }
    if format_ == "minio":
        notice |= {"EventName": GAP_EVENT, "Key": f"{bucket}/", "Records": []}
    return Message(f"gap_{stream}_{generation:016x}_{bucket.replace('.', '_')}", f"{bucket}/", _encode(notice))


async def send_test_event(target: Target, sealer: Sealer, bucket: str, request_id: str) -> None:
    """Send S3's test event to a target over a new connection. Raises Refused or Unavailable if that fails."""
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
    kind, destination = (
        await trio.to_thread.run_sync(load_sender_module, target.kind),
        decrypt_target_destination(target, sealer),
    )
    failure: TrilithError | None = Unavailable(
        "TargetFailed", f"the target did not respond within {TEST_TIMEOUT_S:.0f} s"
    )
    with trio.move_on_after(TEST_TIMEOUT_S):
        async with kind.connect(destination) as sender:
            try:  # catch here, because the sender's nursery would wrap the error in an ExceptionGroup
                await sender.send(Message(f"test_{secrets.token_hex(12)}", f"{bucket}/", _encode(event)))
                failure = None
            except TrilithError as error:
                failure = error
    if failure is not None:
        raise failure
