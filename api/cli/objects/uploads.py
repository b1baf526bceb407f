"""`trilith uploads`: lists and aborts multipart uploads in progress."""

import click

from api.cli.grammar import CommandGroup
from api.cli.options import BUCKET, SelectedCluster, partial_name_option, uses_object_port
from api.cli.output import print_json
from api.cli.shell.names import complete_bucket, complete_object_name
from api.client import names
from api.client.progress import escape_for_terminal
from trilith._client import listings
from trilith._client.paths import upload_path


@click.group(cls=CommandGroup)
def uploads() -> None:
    """List and remove unfinished multipart uploads."""


@uploads.command("list")
@click.argument("name", shell_complete=complete_object_name)
@partial_name_option
@uses_object_port
def ls(name: str, is_partial: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """List the unfinished uploads in BUCKET[/PREFIX], with their creation time, id and key."""
    found = listings.select_uploads(cluster.client(), names.parse_name(name, is_partial=is_partial))
    if as_json:
        print_json({"uploads": list(found)})
        return
    for each in found:
        click.echo(f"{each.created}  {each.upload_id}  {escape_for_terminal(each.key)}")


@uploads.command("remove")
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@click.argument("key")
@click.argument("upload_id", metavar="ID")
@uses_object_port
def abort(bucket: str, key: str, upload_id: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Abort the upload ID of KEY, and delete its parts."""
    name = names.Name(bucket, key)
    cluster.client().call("DELETE", upload_path(bucket, upload_id), query={"key": key}).body()
    if as_json:
        print_json({"bucket": bucket, "key": key, "upload_id": upload_id, "aborted": True})
    else:
        click.echo(f"aborted {escape_for_terminal(upload_id)} of {escape_for_terminal(str(name))}")
