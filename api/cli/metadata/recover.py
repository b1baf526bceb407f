"""`trilith recover`, and its report of the metadata and disks that were found and the data that is lost."""

import os
import sys
from collections.abc import Iterator
from contextlib import redirect_stdout
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import click

from api.cli.local.host_options import make_folders_absolute, resolve_member_folders
from api.cli.local.up import start_host_and_print_outcome
from api.cli.metadata.password import password_option
from api.cli.options import directory_argument, json_option, plan_option, yes_option
from api.cli.output import confirm, format_table, print_json, print_message
from api.cli.printer import Printer
from api.client.endpoint import cluster_directory
from api.client.progress import escape_for_terminal
from api.host.admin.new_drives import finish_server_recovery, require_new_drives
from api.host.background import stop_cluster
from api.host.recovery import steps
from api.host.recovery.losses import LOSSES_FILE
from api.host.recovery.recover import RecoveryFindings, RecoveryOptions, ReviewCallbacks, recover_cluster
from api.host.spec import HostSpec
from api.operator.status.report import join_names
from api.runtime.http.timestamps import iso_time
from cluster.config import FILE_NAME, Identity, load
from cluster.exit_codes import CommandExit
from cluster.local.hints import other_cluster_advice
from cluster.local.public import name_constraint_advice
from cluster.local.restored import MADE_FILE, RECOVERY_FOLDER
from cluster.local.setup import decode_host_config_backup, files_referenced_by_config
from cluster.local.supervisor import supervisor_pid
from cluster.text import plural
from metaraft.rebuild.logs import LogPosition
from metaraft.recovery.sources import MetadataSource

_SHOWN_MAX = 10
"""The maximum number of unreadable objects that the text report lists for each reason."""

_UNREADABLE_REASONS = {
    "backup": "can be restored from the backup",
    "other_disks": "cannot be read unless missing disks return",
    "nowhere": "cannot be recovered, because no known disk has their data",
}

_EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
_PORT = click.IntRange(0, 65535)


@click.command()
@directory_argument(required=True)
@click.option(
    "--disk",
    "disks",
    multiple=True,
    metavar="FOLDER",
    callback=make_folders_absolute,
    help="A disk of the old cluster that is not in DIRECTORY's configuration. Repeat the option for each disk.",
)
@click.option(
    "--member-dir",
    multiple=True,
    metavar="FOLDER",
    callback=resolve_member_folders,
    help="Folder for the metadata members, which may contain old members. Repeat the option for each drive.",
)
@click.option(
    "--new-drive",
    "new_drives",
    multiple=True,
    metavar="FOLDER",
    callback=make_folders_absolute,
    help=(
        "An empty folder that replaces a lost folder of `trilith server`. The command then performs all recovery "
        "steps, and stops the cluster."
    ),
)
@click.option(
    "--backup", metavar="DEST", help="A backup file or a full backup that supplies what is missing on this host."
)
@click.option("--cluster-key-file", type=_EXISTING_FILE, help="The old cluster.key, unless DIRECTORY has it.")
@password_option("The password of --backup, which replaces cluster.key")
@click.option("--credentials-file", type=_EXISTING_FILE, help="The old credentials.json, if the cluster key is lost.")
@click.option("--lose-encrypted", is_flag=True, help="Continue even though encrypted objects will be unreadable.")
@click.option(
    "--from", "owner", metavar="SOURCE", help="Use the metadata with this cluster id or path, instead of the newest."
)
@click.option("--address", help="Address at which other hosts reach this host (default: as before).")
@click.option("--port", type=_PORT, help="Object port, for the S3 and REST APIs (default: as before).")
@click.option("--admin-port", type=_PORT, help="Operator port (default: as before; for `trilith server`, a free port).")
@click.option("--force", is_flag=True, help="Continue even though a majority of the members looks intact.")
@plan_option
@yes_option
@json_option
def recover(directory: str, yes: bool, as_json: bool, **given: Any) -> None:
    """Rebuild a lost cluster in DIRECTORY from its surviving drives, and start it.

    The command uses the newest metadata among the members, the mirrors on the disks and a backup. If all copies are
    damaged, it salvages the parts that pass verification. It first shows what can be recovered, and asks for
    confirmation. The old files are kept. If the command is interrupted, run it again.

    \b
    Exit codes: 0 all disks and objects were recovered;
    8 some are missing, or a source is damaged.

    The cluster folder needs free space for a copy of the metadata, and so does each new member. A write that got no
    response may or may not be recovered. Until you resume, you can recover again from a newer source, with --from and
    the old cluster's id. That loses what was written since the first recovery.

    --from also decides if some drives come from a copy of the cluster, and no history has a majority. If a newer mirror
    keeps the cluster from serving, but its drive has died, stop the cluster and delete drives.json in each member's
    folder.

    In a salvage, even an old --backup can fill gaps. Versions that may have been replaced are hidden behind a delete
    marker. Those that may have been changed or deleted move to lost-found-BUCKET, which only root can read, with a
    legal hold if the bucket has object lock. Buckets and users that may have lost a restriction get a policy that
    denies everything, and a doubtful encryption key is disabled. A bucket whose name is lost is called unnamed-ID. If
    the clock is lost, no retention ends until `trilith clock --confirm`.
    """

    def ask() -> None:
        if not yes:
            confirm()

    options, folder, code = RecoveryOptions(**given), cluster_directory(directory), 0
    require_new_drives(folder, options.new_drives)
    with recover_cluster(
        folder, options, ReviewCallbacks(partial(print_recovery_report, as_json=as_json), ask)
    ) as plan:
        if not options.plan:
            with redirect_stdout(sys.stderr if as_json else sys.stdout):
                if options.new_drives:
                    sys.exit(finish_server_recovery(folder.resolve(), plan, options.new_drives, Printer(as_json=False)))
                code = _start_recovered_cluster(folder.resolve(), plan, options)
    sys.exit(code or (CommandExit.OK if plan.is_whole else CommandExit.INCOMPLETE))


def _start_recovered_cluster(folder: Path, plan: steps.RecoveryPlan, options: RecoveryOptions) -> int:
    code = 0
    config = load(folder / FILE_NAME)
    click.echo(f"made cluster {config.cluster_id} in {folder}")
    if os.path.exists(plan.aside):
        click.echo(f"the old configuration and keys are in {plan.aside}")
    if supervisor_pid(folder) is None:
        # `trilith server` takes its console port from the command line, and no file records it, so use any free port.
        is_any = options.admin_port is None and config.is_server and not config.s3.public_operator
        admin_port = 0 if is_any else options.admin_port
        code = start_host_and_print_outcome(HostSpec(folders=(folder,), port=options.port, admin_port=admin_port))
    for disk in sorted({*plan.disks} - {str(config.path(node.directory)) for node in config.chunkd}):
        print_message(
            f"{disk} has disappeared since the report, so objects may be unreadable; mount it, "
            "and run `trilith disk add`"
        )
        code = code or CommandExit.INCOMPLETE
    if advice := name_constraint_advice(folder / Identity().tls, filter(None, [plan.shape.address])):
        print_message(advice)
    if os.getpid() == 1:  # as PID 1, this command's exit stops the container, which would kill the cluster uncleanly
        stop_cluster(folder)
        click.echo("The cluster is stopped again. Start the container as usual, and run the next commands in it.")
    click.echo("\n".join(("Next:", *plan.advice)))
    (folder / RECOVERY_FOLDER / MADE_FILE).unlink()
    return code


def print_recovery_report(findings: RecoveryFindings, *, as_json: bool) -> None:
    """Print the recovery report, before anything is changed: the metadata sources, disks, unreadable objects and
    warnings."""
    state, census = findings.state.snapshot, findings.census
    sources = [_metadata_source_row(one, findings) for one in findings.found.sources]
    warnings = [
        *_metadata_damage_warnings(findings),
        *_lost_change_warnings(findings),
        *_lost_settings_warnings(findings),
        *findings.found.unreadable,
    ]
    if as_json:
        print_json(
            {
                "cluster_id": state.cluster_id,
                "complete_until": iso_time(state.date_ms),
                "sources": sources,
                "disks": {disk_id: str(folder) for disk_id, folder in findings.disks.items()},
                "missing_disks": findings.missing_disks,
                "objects": census.objects,
                "readable": census.readable,
                "unreadable": census.unreadable,
                "unreadable_objects": census.named,
                "losses": findings.losses,
                "warnings": warnings,
            }
        )
        return
    extent = "with losses" if findings.losses.counts else "complete"
    click.echo(f"Metadata of cluster {state.cluster_id}, {extent} up to {iso_time(state.date_ms)}:")
    click.echo(format_table([("", *one.values()) for one in sources]))
    click.echo(f"Disks:\n{format_table([('', *row) for row in _disk_rows(findings)])}")
    click.echo("Objects, with all versions and unfinished uploads:")
    click.echo(f"  {census.readable:,} of {census.objects:,} are on this host")
    for content, counts in census.unreadable.items():
        buckets = join_names([f"{count:,} in {bucket}" for bucket, count in counts.most_common()])
        click.echo(f"  {counts.total():,} {_UNREADABLE_REASONS[content]} ({buckets})")
        for one in islice((one for one in census.named if one.content == content), _SHOWN_MAX):
            which = f"upload {one.upload_id}" if one.upload_id else f"version {one.version_id}"
            click.echo(f"    {one.bucket}/{escape_for_terminal(one.key)} {which}")
        if counts.total() > _SHOWN_MAX:
            click.echo("    ...; --plan --json lists up to 100,000")
    if (losses := findings.losses).counts:
        click.echo(
            "\n  ".join(
                (
                    "No copy of the metadata is intact. The count above does not include these lost records:",
                    *losses.lines,
                )
            )
        )
        if more := losses.counts.total() - len(losses.lines):
            click.echo(f"  and {more:,} more; the recovery writes all to {LOSSES_FILE}")
    click.echo("\n  ".join(("Warnings:", *map(escape_for_terminal, warnings))))


def _metadata_source_row(one: MetadataSource, findings: RecoveryFindings) -> dict[str, str]:
    state = findings.state.snapshot
    if one.cluster_id not in ("", state.cluster_id):
        remark = f"not used; --from {one.cluster_id} chooses it"
    elif one.is_fork:
        remark = "not used: its history diverges from the other copies; choose it with --from and its path"
    elif findings.rolls_back_to_backup and one.kind == "backup":
        remark = "chosen"
    else:
        remark = "damaged" if one.damage else ("the newest" if one.end == LogPosition(state.term, state.index) else "")
    path = findings.backup if one.kind == "backup" else one.path
    return {"kind": one.kind, "path": str(path), "until": iso_time(one.time_ms) if one.time_ms else "", "note": remark}


def _disk_rows(findings: RecoveryFindings) -> Iterator[tuple[str, str]]:
    names = {one.disk_id: one.node for one in findings.state.disks}
    for folder, one in findings.found.disks.items():
        remark = "" if one.disk_id in findings.disks else ", left out because it was removed from the cluster"
        yield names.get(one.disk_id, "added later"), f"{folder}{remark}"
    old = findings.setup.config if findings.setup else None
    folders = {node.name: f" at {old.path(node.directory)}" for node in old.chunkd} if old else {}
    for disk in findings.missing_disks:
        location = f"{disk.host and ' on '}{disk.host}{folders.get(disk.node, '')}"
        yield disk.node, f"missing; it was{location or f' in the zone {disk.zone}'}"


def _metadata_damage_warnings(findings: RecoveryFindings) -> Iterator[str]:
    for one in findings.found.sources:
        if one.damage:
            yield f"The {one.kind} {one.path} is damaged, and may have had additional objects: {one.damage}"
        if (packed := one.read_packed_setup()) and decode_host_config_backup(packed) is None:
            yield f"The settings in {one.path} are damaged, or were written by a later release."
    if unknown := findings.census.unknown_files:
        files = plural(unknown, "file on the disks belongs", "files on the disks belong")
        yield f"{files} to no object in the recovered metadata. Such files come from later writes and failed uploads."


def _lost_change_warnings(findings: RecoveryFindings) -> Iterator[str]:
    state = findings.state.snapshot
    own = [one for one in findings.found.sources if one.cluster_id == state.cluster_id and not one.is_fork]
    newest = [one for one in own if one.end == LogPosition(state.term, state.index)]
    kinds = {one.kind for one in newest}
    latest = max(own, key=lambda one: one.end).members
    slots = {one.owner.slot for one in own if one.owner and not one.damage and latest.is_voter(*one.owner[1:])}
    if findings.voters and len(slots) >= findings.voters.needed and max(one.end.entry for one in own) == state.index:
        yield "A majority of the members is on this host. Unless these are old copies, no acknowledged change is lost."
        return
    yield (
        f"Changes after {iso_time(state.date_ms)} are lost, even if they were acknowledged. "
        "They may include a revoked key or a legal hold."
    )
    ahead = [one.path for one in own if one.kind != "member" and one.end.entry > state.index and not one.damage]
    for path in () if findings.rolls_back_to_backup else ahead:
        yield (
            f"{path} has changes that the selected metadata lacks, for example because a drive was rolled back to an "
            "old image. --from chooses it."
        )
    stopped = [one for one in own if one.mirror and not one.damage and one.mirror.stopped_cleanly()]
    if "member" in kinds and len(latest.assignments) != 1:
        yield "The other members may have acknowledged changes that this member did not receive."
    elif not ahead and any(one in stopped for one in newest):
        if latest.assignments.keys() <= {one.mirror.slot for one in stopped if one.mirror}:
            yield "The mirror ends with a clean stop. If the cluster has not run since then, no changes are lost."
        else:
            yield "The mirror ends with a clean stop, but the mirror of a follower can lack the last second of changes."
    elif "mirror" in kinds:
        yield "A mirror can lack the changes of the last second before a crash, or more if its drive had failed."
    if voters := findings.voters:
        yield from (
            f"{other_cluster_advice(host)}." for host in sorted({voters.hosts[name] for name in voters.foreign})
        )
    if others := join_names(findings.other_hosts):
        yield (
            f"Hosts that are only cut off look the same as lost ones ({others}). If a majority of the members can "
            "start, start them instead of recovering, and nothing is lost. Otherwise keep clients away from those "
            "hosts."
        )
        yield (
            "If other hosts still have disks, run this command with --plan there too, "
            "and recover on the host with the newest metadata."
        )


def _lost_settings_warnings(findings: RecoveryFindings) -> Iterator[str]:
    setup, files = findings.setup, findings.secrets.files if findings.secrets else {}
    if lost := [key for key in findings.state.access_keys if not key.opens]:
        keys = plural(len(lost), "access key of a user is", "access keys of users are")
        yield f"{keys} lost without the old cluster key (--cluster-key-file, or --backup with --password-file)."
    if not findings.has_root and findings.server:
        yield f"The root key is lost. Set MINIO_ROOT_USER={findings.server.root_name} and MINIO_ROOT_PASSWORD again."
    elif not findings.has_root:
        yield f"The root key will be new, unless you give {'--cluster-key-file or ' * bool(setup)}--credentials-file."
    if setup is None:
        yield "No copy of the settings was found, so they are reset to their defaults."
        return
    if findings.secrets is None:
        yield "The secrets of targets, the audit webhook and the certificate for clients need the old cluster key."
    for name in files_referenced_by_config(setup.config):
        if name not in files and not (findings.found.folder / name).exists():
            yield f"The settings refer to the file {name}, which is missing on this host."
    if setup.host not in ("", new := findings.shape.address):
        yield f"This host had the address {setup.host}, and will {f'use {new}' if new else 'have none'}; see --address."
