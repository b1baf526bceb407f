"""The commands `trilith bucket snapshot`, `snapshots`, `alias` and `erase`."""

import click
import msgspec

from api.cli.bucket_snapshots.settings import describe_snapshots, remove_snapshot
from api.cli.bucket_snapshots.snapshot_or_time import fetch_snapshots_and_history, resolve_snapshot_or_time
from api.cli.options import BUCKET, TEXT, SelectedCluster, uses_object_port, yes_option
from api.cli.output import confirm, format_table, print_json, print_message
from api.cli.shell.names import complete_bucket
from api.client.progress import escape_for_terminal
from cluster.errors import Refused
from cluster.text import human_bytes, plural
from trilith._client.http import decode
from trilith._client.paths import bucket_path
from trilith._protocol.bucket_snapshots_schema import Alias, KeyErased, NewSnapshot, SnapshotEntry

_bucket_argument = click.argument("name", type=BUCKET, shell_complete=complete_bucket)


@click.command(short_help="Take or remove a snapshot of a bucket.")
@_bucket_argument
@click.argument("label", type=TEXT)
@click.option("--remove", is_flag=True, help="Remove the snapshot, and free the data that no other snapshot needs.")
@uses_object_port
def snapshot(name: str, label: str, remove: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Take a snapshot of bucket NAME, and call it LABEL.

    The snapshot is taken instantly, and needs space only for objects that are replaced or deleted later. Any S3 client
    can read the snapshot as a bucket, under the snapshot's alias.

    \b
    trilith bucket snapshot photos monday
    trilith bucket snapshots photos                 list the snapshots
    trilith bucket restore photos --to monday       roll back to the snapshot
    trilith bucket snapshot photos monday --remove

    LABEL has up to 63 letters, digits, dots, hyphens and underscores, and must not start with auto-. A bucket can have
    1,000 snapshots, including those that its schedules may keep.
    """
    path = f"{bucket_path(name)}/snapshots"
    with cluster.client() as client:
        if remove:
            remove_snapshot(client, name, label)
            removed = f"removed the snapshot {escape_for_terminal(label)} of {escape_for_terminal(name)}"
            print_json({"bucket": name, "label": label, "removed": True}) if as_json else click.echo(removed)
            return
        try:
            taken = decode(client.send_json("POST", path, NewSnapshot(label)), SnapshotEntry)
        except Refused as error:
            if error.code == "NoSuchBucket" and name in ("list", "ls", "show"):
                raise click.UsageError("`trilith bucket snapshots NAME` lists the snapshots of a bucket") from None
            raise
    if as_json:
        print_json({"bucket": name, **msgspec.to_builtins(taken)})
        return
    size = f"{plural(taken.objects, 'object')}, {human_bytes(taken.bytes)}"
    click.echo(
        f"took the snapshot {escape_for_terminal(label)} of {escape_for_terminal(name)}: "
        f"{size}\nalias {escape_for_terminal(taken.alias)}"
    )


@click.command(short_help="List the snapshots of a bucket, with the space that each uses.")
@_bucket_argument
@uses_object_port
def snapshots(name: str, cluster: SelectedCluster, as_json: bool) -> None:
    """List the snapshots of bucket NAME, oldest first, and show the bucket's snapshot schedules and history.

    The column "holds" shows the size of the replaced and deleted objects that only this snapshot preserves.

    The column "size" is that of the whole bucket at the time, and "preserved by" covers all snapshots and the history.
    All are sizes of objects, without replicas. Removing a snapshot frees less if the history or an identical object
    still needs the data.

    A bucket can have 8 schedules. Their intervals and the history can be from 1 second to 3,650 days. The options
    --snapshot-every of `trilith bucket set` replace all schedules, and the snapshots of a removed schedule stay.
    """
    past = fetch_snapshots_and_history(cluster.client(), name)
    if as_json:
        print_json({"bucket": name, **msgspec.to_builtins(past)})
        return
    rows = [["label", "taken", "objects", "size", "holds", "alias"]]
    for one in past.snapshots:
        sizes = map(human_bytes, (one.bytes, one.held_bytes))
        rows.append([one.label, one.created, str(one.objects), *sizes, one.alias])
    if past.snapshots:
        click.echo(format_table(rows))
    for line in describe_snapshots(past) or ["no snapshots"]:
        click.echo(line)


@click.command(short_help="Print the bucket name that lets S3 clients read a snapshot or a past state.")
@_bucket_argument
@click.argument("point", metavar="LABEL|TIME", type=TEXT)
@uses_object_port
def alias(name: str, point: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Print the alias for a snapshot of bucket NAME, or for a time in the bucket's history.

    An alias is the name of a read-only bucket that shows the objects as they were at that time.

    \b
    trilith ls "$(trilith bucket alias photos '2h ago')"

    An alias also works in a host name and in a presigned URL.
    """
    with cluster.client() as client:
        query = {"at": resolve_snapshot_or_time(client, name, point)}
        found = decode(client.call("GET", f"{bucket_path(name)}/alias", query=query), Alias)
    print_json({"bucket": name, **msgspec.to_builtins(found)}) if as_json else click.echo(
        escape_for_terminal(found.alias)
    )


@click.command(short_help="Erase one key from all snapshots and from the history.")
@_bucket_argument
@click.argument("key", type=TEXT)
@yes_option
@uses_object_port
def erase(name: str, key: str, yes: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Permanently erase KEY from all snapshots of bucket NAME and from the bucket's history.

    Delete the object and its versions first, with `trilith rm`.

    The content leaves the disks like any deleted content. Erasing does not reach clones, copies, backups, other sites
    or the change feed.
    """
    if not yes:
        print_message(
            f"This erases {escape_for_terminal(key)} from all snapshots and the history of "
            f"{escape_for_terminal(name)}. It cannot be undone."
        )
        confirm()
    versions, more = 0, True
    with cluster.client() as client:
        while more:
            try:
                done = decode(client.call("POST", f"{bucket_path(name)}/erase", query={"key": key}), KeyErased)
            except Refused as error:
                # The error code KeyInUse also has a meaning for encryption keys, so the hint that is specific to
                # objects is added here.
                if error.code == "KeyInUse":
                    error.message += (
                        "; delete the object with `trilith rm`, and use `--version-id` for each version that "
                    )
                    error.message += "`trilith ls --versions` shows"
                raise
            versions, more = versions + done.versions, done.more
    if as_json:
        print_json({"bucket": name, "key": key, "versions": versions})
    elif versions:
        click.echo(f"erased {plural(versions, 'previous version')} of {escape_for_terminal(key)}")
    else:
        click.echo(
            f"nothing to erase: the snapshots and history of {escape_for_terminal(name)} do not have "
            f"{escape_for_terminal(key)}"
        )
