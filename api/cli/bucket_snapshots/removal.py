"""Removes a bucket that has snapshots or a history (past states kept for a time window), for
`trilith bucket remove`."""

import time

from api.cli.bucket_snapshots.settings import remove_snapshot, set_history_and_schedules
from api.cli.bucket_snapshots.snapshot_or_time import fetch_snapshots_and_history
from api.cli.output import print_message
from cluster.errors import Unavailable
from trilith._client.http import HttpClient
from trilith._client.paths import bucket_path

_STALL_TIMEOUT_S = 120
"""How long the removal of a bucket with snapshots waits without progress before it fails. A failed steward is replaced
within seconds."""


def check_may_remove_snapshots(client: HttpClient, bucket: str) -> None:
    """Check that the caller's access key may remove the bucket's snapshots and history, and raise Refused otherwise.

    The check writes back the bucket's current schedules, which needs the same permissions and changes nothing.
    """
    set_history_and_schedules(client, bucket, None, fetch_snapshots_and_history(client, bucket).schedules)


def remove_bucket_with_snapshots(client: HttpClient, bucket: str) -> None:
    """Remove the snapshots and history of an empty bucket, wait until the steward has freed the versions that they
    preserved, and then remove the bucket.

    Raises Unavailable (PastNotFreed) if the steward makes no progress.
    """
    set_history_and_schedules(client, bucket, 0, [])
    for snapshot in fetch_snapshots_and_history(client, bucket).snapshots:
        remove_snapshot(client, bucket, snapshot.label)
    left, deadline = None, 0.0
    while True:
        try:
            client.call("DELETE", bucket_path(bucket)).body()
        except Unavailable as error:
            if error.code != "PastNotFreed":
                raise
            if (kept := fetch_snapshots_and_history(client, bucket).kept_objects) != left:
                print_message(f"waiting until {kept:,} previous objects are freed")
                left, deadline = kept, time.monotonic() + _STALL_TIMEOUT_S
            elif time.monotonic() > deadline:
                hint = "if the cluster was restored, no space is freed until you run `trilith resume`"
                raise Unavailable(error.code, f"{error.message}; {hint}") from error
            time.sleep(1)
        else:
            return
