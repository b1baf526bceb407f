"""Finds the point in a bucket's snapshots or history that a user has typed: the label of a snapshot, or a time."""

from api.cli.times import EXAMPLES, read_time
from api.client.http import Client, decode
from api.client.paths import bucket_path
from api.protocols.rest.bucket_snapshots_schema import Past
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused


def snapshots_and_history(client: Client, bucket: str) -> Past:
    """The snapshots, the schedules and the history of a bucket."""
    return decode(client.call("GET", f"{bucket_path(bucket)}/snapshots"), Past)


def resolve(client: Client, bucket: str, typed: str) -> str:
    """The point as the server takes it: a label, or a time in UTC. If a snapshot has the text as its label, the text
    means that snapshot. Raises Refused (InvalidTime).
    """
    if ":" not in typed and any(one.label == typed for one in snapshots_and_history(client, bucket).snapshots):
        return typed
    time_ms = read_time(typed)
    if time_ms is None:
        if ":" in typed or " " in typed or not typed:
            raise Refused("InvalidTime", f"{typed!r} is neither a label nor a time such as {EXAMPLES}")
        return typed  # the server's refusal names the snapshots that exist
    return iso_time(time_ms)
