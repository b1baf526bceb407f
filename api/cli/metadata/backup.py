"""`trilith backup add`, `list` and `verify`: files with the metadata of a cluster."""

import sys
from datetime import UTC, datetime
from pathlib import Path

import click

from api.cli.check.saving import save_snapshot
from api.cli.metadata.verified import KEYS_SHOWN_MAX, Verified, needed_cluster_keys, verify_backup
from api.cli.options import config_of, dir_option, json_option
from api.cli.output import meter, print_json, say
from api.client.progress import shown
from cluster.errors import TrilithError
from cluster.exit_codes import CommandExit
from cluster.text import human_bytes, plural
from metaraft.backup.backup_file import Manifest, read_manifest

_FILE = click.Path(path_type=Path, dir_okay=False)


@click.command(short_help="Save the metadata of a running cluster to a FILE.")
@click.argument("file", type=_FILE)
@dir_option()
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
@json_option
def save(file: Path, directory: str | None, force: bool, as_json: bool) -> None:
    """Save the metadata of a running cluster to FILE, with all writes acknowledged so far, and verify the file.

    The metadata has the buckets, the users and the names of all objects. To copy the contents of objects, use `trilith
    sync` or `trilith replication`.
    """
    config = config_of(directory)
    with meter() as progress:
        manifest = save_snapshot(config, file, progress, replace=force)
    if as_json:
        print_json(manifest)
    else:
        click.echo(f"saved {shown(str(file))}: {human_bytes(manifest.size)}, {manifest.rows} rows, verified")
        click.echo(f"cluster {manifest.cluster_id} at index {manifest.index}, {_when(manifest)}")


@click.command()
@click.argument("folder", default=".", type=click.Path(exists=True, file_okay=False, path_type=Path))
@json_option
def show(folder: Path, as_json: bool) -> None:
    """List the backups in FOLDER, the oldest first. This does not verify them."""
    found: list[tuple[Path, Manifest]] = []
    for file in sorted(filter(Path.is_file, folder.iterdir())):
        try:
            found.append((file, read_manifest(file)))
        except (TrilithError, OSError) as error:
            if not isinstance(error, TrilithError) or error.code != "NotASnapshot":
                say(f"warning: {shown(str(error))}")
    found.sort(key=lambda each: each[1].state_time_ms)
    if as_json:
        print_json({"backups": [{"file": str(file), "snapshot": manifest} for file, manifest in found]})
        return
    for file, manifest in found:
        click.echo(f"{_when(manifest)}  {human_bytes(manifest.size):>10}  {manifest.cluster_id}  {shown(str(file))}")
    if not found:
        say(f"{shown(str(folder))} has no backup; `trilith backup add FILE` makes one")


@click.command(short_help="Verify every byte and row of a backup FILE, and describe it.")
@click.argument("file", type=_FILE)
@click.option("--cluster-key-file", type=_FILE, help="Check which keys in it this cluster key decrypts.")
@json_option
def verify(file: Path, cluster_key_file: Path | None, as_json: bool) -> None:
    """Verify every byte and every row of a backup FILE, and show what it contains."""
    found = verify_backup(file, cluster_key_file)
    if as_json:
        print_json(found)
    else:
        _print(found)
    if lost := [key for key in found.named_keys if key.opens is False]:
        needed = needed_cluster_keys(lost)
        say(f"trilith: NoClusterKey: the encrypted objects need {needed}, and {shown(str(cluster_key_file))} lacks it")
        sys.exit(CommandExit.INCOMPLETE)


def _print(found: Verified) -> None:
    manifest = found.snapshot
    click.echo(f"cluster    {manifest.cluster_id}")
    click.echo(f"state time {_when(manifest)}")
    click.echo(f"index      {manifest.index}, term {manifest.term}, level {manifest.level}")
    click.echo(f"revision   {manifest.revision}")
    click.echo(f"database   {human_bytes(manifest.size)}, blake3 {manifest.blake3}")
    click.echo(f"rows       {manifest.rows}, set hash {manifest.set_hash}")
    for kind, count in found.kinds.items():
        click.echo(f"  {kind:<16} {count}")
    for disk in found.disks:
        click.echo(f"disk       {disk.disk_id} of {shown(disk.node)}, zone {shown(disk.zone)}, {disk.state}")
    lost = [key for key in found.access_keys if key.opens is False]
    for key in lost[:KEYS_SHOWN_MAX]:
        click.echo(f"key        {shown(key.access_key)} of {shown(key.user)} cannot be decrypted by this cluster key")
    if len(lost) > KEYS_SHOWN_MAX:
        click.echo(f"key        {len(lost) - KEYS_SHOWN_MAX} more cannot be decrypted; --json names them")
    if found.named_keys:
        click.echo(f"encryption {plural(len(found.named_keys), 'key')}, under {needed_cluster_keys(found.named_keys)}")
    for named in [named for named in found.named_keys if named.opens is False][:KEYS_SHOWN_MAX]:
        click.echo(f"encryption the key {named.name} and its objects cannot be decrypted by this cluster key")
    click.echo("verified: every byte and every row")


def _when(manifest: Manifest) -> str:
    return datetime.fromtimestamp(manifest.state_time_ms / 1000, UTC).isoformat(timespec="milliseconds")
