"""Ends the sharing of the names that `trilith rm`, `mv` and `bucket remove` remove, and prints what happens to it."""

from collections.abc import Iterable

from api.cli.output import print_message
from api.client.progress import escape_for_terminal
from api.core.operations.permissions.sharing_schema import Removal, SharingChange, SharingChanges
from cluster.errors import suppress_refused
from trilith._client.http import HttpClient, decode
from trilith._client.names import Name
from trilith._client.paths import bucket_path

_NOTHING_TO_END = ("AccessDenied", "Unauthorized", "NoSuchPath")
"""The errors for a caller who may delete nothing in the bucket, and from a host of an older release."""


def removal_of(name: Name, *, recursive: bool) -> Removal:
    """Return the names that disappear with an object, or with all that a recursive command selects."""
    if not recursive:
        return Removal(keys=(name.key,))
    return Removal(() if name.selection.is_prefix else (name.key,), (name.selection.folder,))


def end_sharing(client: HttpClient, bucket: str, removal: Removal, *, plan: bool = False) -> list[SharingChange]:
    """End the sharing of some names, and return the changes. With `plan`, change nothing."""
    with suppress_refused(*_NOTHING_TO_END):
        path = f"{bucket_path(bucket)}/removals{'/plan' * plan}"
        return decode(client.send_json("POST", path, removal), SharingChanges).changes
    return []


def plan_bucket_removal(client: HttpClient, bucket: str) -> list[SharingChange]:
    """Return the permissions that end with a bucket."""
    with suppress_refused(*_NOTHING_TO_END):
        return decode(client.call("GET", f"{bucket_path(bucket)}/removals/bucket"), SharingChanges).changes
    return []


def print_sharing(changes: Iterable[SharingChange]) -> None:
    """Print a line for each change to standard error."""
    for change in changes:
        print_message(escape_for_terminal(change.text))


def sharing_field(changes: list[SharingChange]) -> dict[str, list[SharingChange]]:
    """Return the field `sharing` for a command's JSON, or nothing if there are no changes."""
    return {"sharing": changes} if changes else {}
