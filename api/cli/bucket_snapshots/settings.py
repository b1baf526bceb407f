"""The `trilith bucket set` options for history and snapshot schedules, and the output that describes these settings."""

from collections.abc import Callable
from typing import Any

import click

from api.cli.options import DurationType
from api.client.progress import escape_for_terminal
from cluster.errors import Refused
from cluster.text import human_bytes, human_seconds, plural
from metaraft.protocol.bucket_snapshots import LABEL_PATTERN
from trilith._client.http import HttpClient
from trilith._client.paths import bucket_path
from trilith._protocol.bucket_snapshots_schema import NewHistory, NewSchedules, Past, Schedule


class _DurationOrNone(DurationType):
    """A duration in seconds, or 0 for the word `none`."""

    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Return the duration in seconds, or 0 for `none`, `off` and `0`."""
        return 0 if str(value).strip().lower() in ("none", "off", "0") else super().convert(value, param, ctx)


def snapshot_and_history_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Add the options --history, --snapshot-every and --keep to a command. The command passes the last two to
    `build_schedules`."""
    span = _DurationOrNone()
    history = click.option(
        "--history", type=span, help="Keep the bucket's history for this long, such as 7d; none turns it off."
    )
    text = "Take a snapshot at this interval, or none to stop. Repeat the option for several schedules."
    every = click.option("--snapshot-every", "every", type=span, multiple=True, help=text)
    text = "Number of snapshots to keep for each --snapshot-every."
    keep = click.option("--keep", type=click.IntRange(min=1), multiple=True, help=text)
    return history(every(keep(function)))


def build_schedules(every: tuple[int, ...], keep: tuple[int, ...]) -> list[Schedule] | None:
    """Build the snapshot schedules from --snapshot-every and --keep. Return None if neither option was given."""
    if (every, keep) == ((0,), ()):
        return []
    if len(every) != len(keep) or 0 in every:
        raise click.UsageError("give a --keep for each --snapshot-every, as in --snapshot-every 1h --keep 24")
    return list(map(Schedule, every, keep, strict=True)) or None


def set_history_and_schedules(
    client: HttpClient, bucket: str, history_s: int | None, schedules: list[Schedule] | None
) -> dict[str, Any]:
    """Set the bucket's history duration and snapshot schedules, and return the changes for
    `describe_snapshot_setting_changes`.

    None leaves a setting unchanged. A `history_s` of 0 turns the history off.
    """
    path = bucket_path(bucket)
    if schedules is not None:
        client.send_json("PUT", f"{path}/schedules", NewSchedules(schedules)).body()
    if history_s:
        client.send_json("PUT", f"{path}/history", NewHistory(history_s)).body()
    elif history_s is not None:
        client.call("DELETE", f"{path}/history").body()
    given = {"history_s": history_s, "schedules": schedules}
    return {name: value for name, value in given.items() if value is not None}


def remove_snapshot(client: HttpClient, bucket: str, label: str) -> None:
    """Remove a snapshot. Raises Refused (NoSuchSnapshot) if the bucket has no snapshot with this label."""
    # A proxy could normalize the snapshot label `..` in the URL to the path of the bucket itself.
    if not LABEL_PATTERN.fullmatch(label):
        raise Refused(
            "NoSuchSnapshot", f"the bucket {bucket!r} has no snapshot {label[:100]!r}", detail={"status": "404"}
        )
    client.call("DELETE", f"{bucket_path(bucket)}/snapshots/{label}").body()


def describe_snapshots(past: Past) -> list[str]:
    """Return output lines for the bucket's snapshot schedules, its history setting, and the overwritten or deleted
    objects that snapshots and history preserve.

    The list is empty for a bucket without snapshots or a history.
    """
    lines = [_describe_schedule(one) for one in past.schedules]
    if past.history is not None:
        lines.append(f"{_describe_history(past.history.window_s)}, since {escape_for_terminal(past.history.since)}")
    if past.snapshots or past.history or past.kept_objects:
        keepers = [plural(len(past.snapshots), "snapshot")] * bool(past.snapshots) + ["history"] * bool(past.history)
        kept = f"{plural(past.kept_objects, 'previous object')}, {human_bytes(past.kept_bytes)}"
        freeing = "; space is being freed" if past.freeing else ""
        lines.append(f"preserved by {' and '.join(keepers) or 'nothing'}: {kept}{freeing}")
    return lines


def describe_snapshot_setting_changes(changes: dict[str, Any]) -> list[str]:
    """Return output lines that describe the changes made by `set_history_and_schedules`."""
    lines: list[str] = []
    if "schedules" in changes:
        lines += [*map(_describe_schedule, changes["schedules"])] or ["no snapshot schedule"]
    if "history_s" in changes:
        lines.append(_describe_history(changes["history_s"]))
    return lines


def _describe_schedule(schedule: Schedule) -> str:
    return (
        f"a snapshot every {human_seconds(schedule.every_s, is_exact=True).removeprefix('1 ')}, keeping {schedule.keep}"
    )


def _describe_history(window_s: int) -> str:
    return f"history {human_seconds(window_s, is_exact=True) if window_s else 'off'}"
