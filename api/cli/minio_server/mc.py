"""Emulates the commands of MinIO's client `mc` that init jobs and health checks use.

Each object command runs the equivalent `trilith` command and prints its output. Options that are not declared here are
refused.
"""

import os
from html import escape
from pathlib import Path

import click

from api.cli.minio_server import mc_admin, mc_settings
from api.cli.minio_server.mc_aliases import (
    INSECURE_META_KEY,
    McGroup,
    RemotePath,
    parse_remote_or_local_path,
    run_trilith_command,
    target_argument,
    targets_argument,
)
from api.client.s3 import S3Client, s3_path
from cluster.errors import suppress_refused


@click.group(cls=McGroup)
@click.option("--insecure", is_flag=True, help="Accept any certificate.")
@click.version_option(package_name="trilith")
def mc(insecure: bool) -> None:
    """Run the common commands of MinIO's client. `mc alias set` and `mc ready` are supported too."""
    click.get_current_context().meta[INSECURE_META_KEY] = insecure


_recursive_option = click.option("--recursive", "-r", is_flag=True)
_force_option = click.option("--force", is_flag=True)


@mc.command()
@targets_argument
@click.option("--ignore-existing", "-p", is_flag=True)
@click.option("--with-lock", "-l", is_flag=True)
@click.option("--with-versioning", is_flag=True)
@click.option("--region", default="us-east-1")
def mb(
    targets: tuple[RemotePath, ...], ignore_existing: bool, with_lock: bool, with_versioning: bool, region: str
) -> None:
    """Create buckets, or folders in them."""
    body = "" if region == "us-east-1" else _nested_xml("CreateBucketConfiguration", "LocationConstraint", region)
    headers = {"x-amz-bucket-object-lock-enabled": "true"} if with_lock else {}
    for target in targets:
        with S3Client(target.access) as client:
            with suppress_refused("BucketAlreadyOwnedByYou" if ignore_existing or target.key else ""):
                client.send_bytes("PUT", s3_path(target.bucket), body.encode(), {}, headers).body()
                click.echo(f"made the bucket {target.bucket}")
            if target.key:
                client.send_bytes("PUT", s3_path(target.bucket, f"{target.key.removesuffix('/')}/"), b"", {}).body()
        if with_versioning:
            run_trilith_command("bucket", "set", target.bucket, "--versioning", on=(target,))


def _nested_xml(outer: str, inner: str, text: str) -> str:
    return f"<{outer}><{inner}>{escape(text)}</{inner}></{outer}>"


@mc.command()
@targets_argument
@_force_option
def rb(targets: tuple[RemotePath, ...], force: bool) -> None:
    """Remove buckets; with --force also their objects."""
    for target in targets:
        with suppress_refused("NoSuchBucket" if force else ""):
            run_trilith_command("bucket", "remove", target.bucket_without_key, force and "--recursive", on=(target,))


@mc.command()
@click.argument("sources", type=parse_remote_or_local_path, nargs=-1, required=True)
@click.argument("target", type=parse_remote_or_local_path)
@_recursive_option
def cp(sources: tuple[RemotePath | str, ...], target: RemotePath | str, recursive: bool) -> None:
    """Copy files and objects. A source folder without a trailing slash is copied as a subfolder of TARGET."""
    into = f"{str(target).removesuffix('/')}/"
    for source in sources:
        if recursive and _is_folder(source):
            name = (source if isinstance(source, str) else source.key).rpartition("/")[2]
            below = into if name in ("", ".", "..") else f"{into}{name}/"
            run_trilith_command("cp", "--recursive", source, below, on=(source, target))
        else:
            run_trilith_command(
                "cp", source, into if len(sources) > 1 or _is_folder(target) else target, on=(source, target)
            )


def _is_folder(location: RemotePath | str) -> bool:
    if isinstance(location, str):
        return os.path.isdir(location)
    with suppress_refused("AccessDenied"):
        return str(location).endswith("/") or _location_has_entries(location)
    return False


def _location_has_entries(location: RemotePath | str) -> bool:
    if isinstance(location, str):
        return any(Path(location).glob("*"))
    with S3Client(location.access) as client:
        query = {"prefix": location.folder.split("/", 3)[3], "max-keys": "1"}
        return client.get_xml(s3_path(location.bucket), query).find("Contents") is not None


@mc.command()
@click.argument("source", type=parse_remote_or_local_path)
@click.argument("target", type=parse_remote_or_local_path)
@click.option("--overwrite", is_flag=True)
@click.option("--remove", is_flag=True)
def mirror(source: RemotePath | str, target: RemotePath | str, overwrite: bool, remove: bool) -> None:
    """Copy new and changed files from SOURCE to TARGET."""
    if not overwrite and _location_has_entries(target):
        raise click.UsageError(
            "the mc in this image always replaces changed files, so a non-empty target needs --overwrite"
        )
    run_trilith_command("sync", source, target, remove and "--delete", on=(source, target))


@mc.command()
@targets_argument
@_recursive_option
@_force_option
def rm(targets: tuple[RemotePath, ...], recursive: bool, force: bool) -> None:
    """Remove objects, or all objects with a prefix."""
    if recursive and not force:
        raise click.UsageError("--recursive needs --force")
    for target in targets:
        run_trilith_command("rm", target, recursive and "--recursive", on=(target,))


@mc.command()
@target_argument
@_recursive_option
def ls(target: RemotePath, recursive: bool) -> None:
    """List buckets or objects."""
    name = target.bucket and (target.folder if _is_folder(target) else target)
    run_trilith_command("ls", name, recursive and "--recursive", on=(target,))


@mc.command()
@target_argument
def find(target: RemotePath) -> None:
    """List all objects below a bucket or prefix."""
    run_trilith_command("ls", target, "--recursive", on=(target,))


@mc.command()
@target_argument
def stat(target: RemotePath) -> None:
    """Describe a bucket or an object."""
    run_trilith_command("stat", target, on=(target,)) if target.key else run_trilith_command(
        "bucket", "show", target.bucket, on=(target,)
    )


@mc.command()
@target_argument
def cat(target: RemotePath) -> None:
    """Print an object."""
    run_trilith_command("get", target, "-", on=(target,))


@mc.command()
@target_argument
def pipe(target: RemotePath) -> None:
    """Upload standard input as an object."""
    run_trilith_command("put", "-", target, on=(target,))


for _command in (mc_admin.admin, *mc_settings.COMMANDS):
    mc.add_command(_command)
mc.add_command(mc_settings.anonymous, "policy")
