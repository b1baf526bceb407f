"""The part of `trilith bucket remove` for a bucket that keeps snapshots or a history."""

import time

from api.cli.bucket_snapshots.points import snapshots_and_history
from api.cli.bucket_snapshots.settings import remove_snapshot, set_keeping
from api.cli.output import say
from api.client.http import Client
from api.client.paths import bucket_path
from cluster.errors import Unavailable

_STALLED_S = 120
"""How long the command waits while the steward frees nothing (another steward takes over in seconds)."""


def require_removal(client: Client, bucket: str) -> None:
    """Raises Refused unless the key may remove the snapshots and history of a bucket. It sets the schedules that the
    bucket has, which needs the same permissions and changes nothing."""
    set_keeping(client, bucket, None, snapshots_and_history(client, bucket).schedules)


def remove_with_snapshots(client: Client, bucket: str) -> None:
    """Remove the snapshots and history of an empty bucket, and the bucket once the steward has freed the preserved
    versions. Raises Unavailable (PastNotFreed) if the steward makes no progress."""
    set_keeping(client, bucket, 0, [])
    for snapshot in snapshots_and_history(client, bucket).snapshots:
        remove_snapshot(client, bucket, snapshot.label)
    left, deadline = None, 0.0
    while True:
        try:
            client.call("DELETE", bucket_path(bucket)).body()
        except Unavailable as error:
            if error.code != "PastNotFreed":
                raise
            if (kept := snapshots_and_history(client, bucket).kept_objects) != left:
                say(f"waiting until {kept:,} former objects are freed")
                left, deadline = kept, time.monotonic() + _STALLED_S
            elif time.monotonic() > deadline:
                hint = "if the cluster was restored, nothing is freed before `trilith resume`"
                raise Unavailable(error.code, f"{error.message}; {hint}") from error
            time.sleep(1)
        else:
            return
