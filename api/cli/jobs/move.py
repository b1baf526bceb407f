"""`trilith mv`: renames an object or a folder without copying its data."""

from typing import Any

import click

from api.cli.encryption_preserver import EncryptionPreserver
from api.cli.jobs.following import no_wait_option, print_job_plan, report_job_outcome, start_job
from api.cli.objects import sharing
from api.cli.objects.transfers import quiet_option
from api.cli.options import SelectedCluster, plan_option, uses_object_port, warn
from api.cli.output import print_json, print_message
from api.cli.shell.names import complete_object_name
from api.client import names
from api.client.progress import escape_for_terminal
from api.client.value_warnings import leading_slash_warning
from api.core.operations.permissions.sharing_schema import Removal
from api.protocols.rest.jobs_schema import RenameOrder
from cluster.errors import Refused, suppress_refused
from trilith._client import objects
from trilith._client.batches import run_alone
from trilith._client.http import HttpClient


@click.command()
@click.argument("source", metavar="BUCKET/KEY", shell_complete=complete_object_name)
@click.argument("target", metavar="BUCKET/KEY", shell_complete=complete_object_name)
@click.option("-r", "--recursive", is_flag=True, help="Rename a folder: all keys below BUCKET/PREFIX/.")
@click.option("--overwrite", is_flag=True, help="Replace existing objects at the destination.")
@quiet_option
@plan_option
@no_wait_option
@uses_object_port
def mv(
    source: str,
    target: str,
    recursive: bool,
    overwrite: bool,
    quiet: bool,
    plan: bool,
    no_wait: bool,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Rename an object or a folder, without copying its data.

    \b
    trilith mv photos/cat.jpg photos/pets/     becomes photos/pets/cat.jpg
    trilith mv -r photos/2026 archive/photos   becomes archive/photos/...

    A single object, or a folder of up to 250 objects, is moved atomically. A larger folder is moved by a job, and
    writes to both folders are refused until the job finishes.

    Links to the old name end, and so does its public access. Permissions on a folder move with it, or else end.

    A smaller folder needs a job too if it has over 80 GiB, over 256 KiB of keys and tags, or over 1,000 keys including
    deleted ones.
    """
    old, new = names.parse_name(source), names.parse_name(target)
    warn(leading_slash_warning(new.key))
    if not recursive and (not old.key or old.key.endswith("/")):
        raise click.UsageError(f"{source!r} is a folder; add --recursive")
    with cluster.client() as client:
        order = RenameOrder(
            names.with_trailing_slash(old.key), names.with_trailing_slash(new.key), new.bucket, overwrite
        )
        try:
            if not recursive:
                if old == (new := names.copy_destination(new, old.key)):
                    raise click.UsageError(f"the source and the destination are both {escape_for_terminal(str(old))}")
                if plan:
                    _print_move_plan(client, old, new, overwrite=overwrite, as_json=as_json)
                else:
                    _move_object(client, old, new, overwrite=overwrite, as_json=as_json, quiet=quiet)
            elif plan:
                print_job_plan(client, old.bucket, order, as_json=as_json)
            else:
                _rename_folder(client, old.bucket, order, waits=not no_wait, as_json=as_json, quiet=quiet)
        except Refused as error:
            if error.code != "KeyExists":
                raise
            raise Refused(error.code, f"{error.message}; --overwrite replaces it", detail=error.detail) from None


def _rename_folder(
    client: HttpClient, bucket: str, order: RenameOrder, *, waits: bool, as_json: bool, quiet: bool
) -> None:
    """Start a rename, and print what it does to the folder's sharing."""
    removal = Removal(prefixes=(order.prefix,), to_prefix=order.to_prefix if order.to_bucket == bucket else None)
    changes = []
    with suppress_refused("InvalidArgument"):  # the rename reports an invalid name itself
        changes = sharing.end_sharing(client, bucket, removal, plan=True)
    job = start_job(client, bucket, order)
    if changes and job.state == "running":
        print_message("as soon as the job has checked all keys:")
    sharing.print_sharing(changes)
    report_job_outcome(client, job, waits=waits, as_json=as_json, quiet=quiet)


def _print_move_plan(client: HttpClient, old: names.Name, new: names.Name, *, overwrite: bool, as_json: bool) -> None:
    """Print what the move of one object would do. Raises Refused (NoSuchKey, NoSuchBucket, KeyExists)."""
    objects.stat(client, old)
    replaces = False
    with suppress_refused("NoSuchKey"):
        replaces = bool(objects.stat(client, new))
    if replaces and not overwrite:
        raise Refused("KeyExists", f"{str(new)!r} exists")
    print_message("note: for a single object, --plan checks only whether the source and the destination exist")
    sharing.print_sharing(changes := sharing.end_sharing(client, old.bucket, Removal(keys=(old.key,)), plan=True))
    if as_json:
        print_json({"source": str(old), "target": str(new), "replaces": replaces, **sharing.sharing_field(changes)})
    else:
        click.echo(
            f"would move {escape_for_terminal(str(old))} {'over' if replaces else 'to'} {escape_for_terminal(str(new))}"
        )


def _move_object(
    client: HttpClient, old: names.Name, new: names.Name, *, overwrite: bool, as_json: bool, quiet: bool
) -> None:
    """Move one object in a transaction. Raises Refused (KeyExists) if the destination exists and `overwrite` is not
    set."""
    first: dict[str, Any] = {"bucket": new.bucket, "key": new.key} | ({} if overwrite else {"if_none_match": "*"})
    if old.bucket == new.bucket:
        operations = [first | {"op": "rename", "source": {"key": old.key}}]
    else:
        source = {"bucket": old.bucket, "key": old.key}
        kept = EncryptionPreserver(client, new.bucket)
        metadata = run_alone(kept.fetch_object_metadata(old))
        first |= {
            "encryption": kept.encryption_to_request(new, old, metadata),
            "storage_class": metadata.get("storage_class"),
        }
        operations = [first | {"op": "copy", "source": source}, {"op": "delete", **source}]
    try:
        client.send_json("POST", "/_trilith/transactions", {"operations": operations}).body()
    except Refused as error:
        if error.code == "NoSuchKey":
            raise Refused(error.code, f"{error.message}; a folder needs --recursive", detail=error.detail) from None
        if error.code != "PreconditionFailed":
            raise
        raise Refused("KeyExists", f"{str(new)!r} exists", detail=error.detail) from None
    sharing.print_sharing(changes := sharing.end_sharing(client, old.bucket, Removal(keys=(old.key,))))
    if as_json:
        print_json({"source": str(old), "target": str(new), **sharing.sharing_field(changes)})
    elif not quiet:
        click.echo(f"moved {escape_for_terminal(str(old))} to {escape_for_terminal(str(new))}")
