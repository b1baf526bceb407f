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
    INSECURE,
    Few,
    Remote,
    place_of,
    run_command,
    target_argument,
    targets_argument,
)
from api.client.s3 import S3Client, path_of
from cluster.errors import suppress_refused


@click.group(cls=Few)
@click.option("--insecure", is_flag=True, help="Accept any certificate.")
@click.version_option(package_name="trilith")
def mc(insecure: bool) -> None:
    """Run the common commands of MinIO's client. `mc alias set` and `mc ready` are supported too."""
    click.get_current_context().meta[INSECURE] = insecure


_recursive = click.option("--recursive", "-r", is_flag=True)
_force = click.option("--force", is_flag=True)


@mc.command()
@targets_argument
@click.option("--ignore-existing", "-p", is_flag=True)
@click.option("--with-lock", "-l", is_flag=True)
@click.option("--with-versioning", is_flag=True)
@click.option("--region", default="us-east-1")
def mb(targets: tuple[Remote, ...], ignore_existing: bool, with_lock: bool, with_versioning: bool, region: str) -> None:
    """Create buckets, or folders in them."""
    body = "" if region == "us-east-1" else _xml("CreateBucketConfiguration", "LocationConstraint", region)
    headers = {"x-amz-bucket-object-lock-enabled": "true"} if with_lock else {}
    for target in targets:
        with S3Client(target.access) as client:
            with suppress_refused("BucketAlreadyOwnedByYou" if ignore_existing or target.key else ""):
                client.send("PUT", path_of(target.bucket), body.encode(), {}, headers).body()
                click.echo(f"made the bucket {target.bucket}")
            if target.key:
                client.send("PUT", path_of(target.bucket, f"{target.key.removesuffix('/')}/"), b"", {}).body()
        if with_versioning:
            run_command("bucket", "set", target.bucket, "--versioning", on=(target,))


def _xml(outer: str, inner: str, text: str) -> str:
    return f"<{outer}><{inner}>{escape(text)}</{inner}></{outer}>"


@mc.command()
@targets_argument
@_force
def rb(targets: tuple[Remote, ...], force: bool) -> None:
    """Remove buckets; with --force also their objects."""
    for target in targets:
        with suppress_refused("NoSuchBucket" if force else ""):
            run_command("bucket", "remove", target.whole_bucket, force and "--recursive", on=(target,))


@mc.command()
@click.argument("sources", type=place_of, nargs=-1, required=True)
@click.argument("target", type=place_of)
@_recursive
def cp(sources: tuple[Remote | str, ...], target: Remote | str, recursive: bool) -> None:
    """Copy files and objects. A source folder without a trailing slash is copied as a subfolder of TARGET."""
    into = f"{str(target).removesuffix('/')}/"
    for source in sources:
        if recursive and _is_folder(source):
            name = (source if isinstance(source, str) else source.key).rpartition("/")[2]
            below = into if name in ("", ".", "..") else f"{into}{name}/"
            run_command("cp", "--recursive", source, below, on=(source, target))
        else:
            run_command("cp", source, into if len(sources) > 1 or _is_folder(target) else target, on=(source, target))


def _is_folder(place: Remote | str) -> bool:
    if isinstance(place, str):
        return os.path.isdir(place)
    with suppress_refused("AccessDenied"):
        return str(place).endswith("/") or _has_entries(place)
    return False


def _has_entries(place: Remote | str) -> bool:
    if isinstance(place, str):
        return any(Path(place).glob("*"))
    with S3Client(place.access) as client:
        query = {"prefix": place.folder.split("/", 3)[3], "max-keys": "1"}
        return client.document(path_of(place.bucket), query).find("Contents") is not None


@mc.command()
@click.argument("source", type=place_of)
@click.argument("target", type=place_of)
@click.option("--overwrite", is_flag=True)
@click.option("--remove", is_flag=True)
def mirror(source: Remote | str, target: Remote | str, overwrite: bool, remove: bool) -> None:
    """Copy new and changed files from SOURCE to TARGET."""
    if not overwrite and _has_entries(target):
        raise click.UsageError(
            "the mc in this image always replaces changed files, so a non-empty target needs --overwrite"
        )
    run_command("sync", source, target, remove and "--delete", on=(source, target))


@mc.command()
@targets_argument
@_recursive
@_force
def rm(targets: tuple[Remote, ...], recursive: bool, force: bool) -> None:
    """Remove objects, or all objects with a prefix."""
    if recursive and not force:
        raise click.UsageError("--recursive needs --force")
    for target in targets:
        run_command("rm", target, recursive and "--recursive", on=(target,))


@mc.command()
@target_argument
@_recursive
def ls(target: Remote, recursive: bool) -> None:
    """List buckets or objects."""
    name = target.bucket and (target.folder if _is_folder(target) else target)
    run_command("ls", name, recursive and "--recursive", on=(target,))


@mc.command()
@target_argument
def find(target: Remote) -> None:
    """List all objects below a bucket or prefix."""
    run_command("ls", target, "--recursive", on=(target,))


@mc.command()
@target_argument
def stat(target: Remote) -> None:
    """Describe a bucket or an object."""
    run_command("stat", target, on=(target,)) if target.key else run_command(
        "bucket", "show", target.bucket, on=(target,)
    )


@mc.command()
@target_argument
def cat(target: Remote) -> None:
    """Print an object."""
    run_command("get", target, "-", on=(target,))


@mc.command()
@target_argument
def pipe(target: Remote) -> None:
    """Upload standard input as an object."""
    run_command("put", "-", target, on=(target,))


for _command in (mc_admin.admin, *mc_settings.COMMANDS):
    mc.add_command(_command)
mc.add_command(mc_settings.anonymous, "policy")
