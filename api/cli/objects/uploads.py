"""`trilith uploads`: multipart uploads in progress."""

import click

from api.cli.grammar import Verbs
from api.cli.options import BUCKET, client_of, reaches_cluster
from api.cli.output import print_json
from api.cli.shell.names import complete_bucket, complete_name
from api.client import listings, names
from api.client.paths import upload_path
from api.client.progress import shown


@click.group(cls=Verbs, former={"abort": "remove"})
def uploads() -> None:
    """List and remove unfinished multipart uploads."""


@uploads.command("list")
@click.argument("name", shell_complete=complete_name)
@reaches_cluster
def ls(name: str, directory: str | None, endpoint: str | None, as_json: bool) -> None:
    """List uploads of BUCKET[/PREFIX]: time of creation, id, key."""
    with client_of(directory, endpoint) as client:
        found = listings.uploads(client, names.parse(name))
        if as_json:
            print_json({"uploads": list(found)})
            return
        for each in found:
            click.echo(f"{each.created}  {each.upload_id}  {shown(each.key)}")


@uploads.command("remove")
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@click.argument("key")
@click.argument("upload_id", metavar="ID")
@reaches_cluster
def abort(bucket: str, key: str, upload_id: str, directory: str | None, endpoint: str | None, as_json: bool) -> None:
    """Abort the upload ID of KEY, and delete its parts."""
    name = names.Name(bucket, key)
    with client_of(directory, endpoint) as client:
        client.call("DELETE", upload_path(bucket, upload_id), query={"key": key}).body()
    if as_json:
        print_json({"bucket": bucket, "key": key, "upload_id": upload_id, "aborted": True})
    else:
        click.echo(f"aborted {shown(upload_id)} of {shown(str(name))}")
