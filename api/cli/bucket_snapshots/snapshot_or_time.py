"""Parses a command-line argument that selects a past state of a bucket: a snapshot label or a time."""

from api.cli.times import TIME_EXAMPLES, parse_time_and_print_interpretation
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path
from trilith._protocol.bucket_snapshots_schema import Past


def fetch_snapshots_and_history(client: HttpClient, bucket: str) -> Past:
    """Fetch the bucket's snapshots, snapshot schedules and history settings."""
    return decode(client.call("GET", f"{bucket_path(bucket)}/snapshots"), Past)


def resolve_snapshot_or_time(client: HttpClient, bucket: str, typed: str) -> str:
    """Convert the user's text to the form that the server accepts: a snapshot label, or a time in UTC.

    If the text is both a snapshot's label and a valid time, the snapshot wins. Raises Refused (InvalidTime) if the text
    can be neither a label nor a time.
    """
    if ":" not in typed and any(one.label == typed for one in fetch_snapshots_and_history(client, bucket).snapshots):
        return typed
    time_ms = parse_time_and_print_interpretation(typed)
    if time_ms is None:
        if ":" in typed or " " in typed or not typed:
            raise Refused("InvalidTime", f"{typed!r} is neither a snapshot label nor a time such as {TIME_EXAMPLES}")
        return typed  # the text is an unknown snapshot label; the server's error will list the existing snapshots
    return iso_time(time_ms)
