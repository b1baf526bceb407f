"""`trilith recover`: makes a working cluster from whatever is left (docs/recovery.md)."""

import dataclasses
import os
import shlex
import shutil
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, redirect_stdout
from pathlib import Path
from secrets import token_urlsafe
from typing import Any

import click
import msgspec

from api.backup.opening import canonical, is_destination, is_remote, open_destination
from api.backup.verified import check_named_keys, verify_backup
from api.cli.metadata.recovery_report import Findings, Server, next_steps, print_findings
from api.cli.options import directory_argument, json_option, plan_option, yes_option
from api.cli.output import confirm, say
from api.client.endpoint import directory_of
from api.host.first_start import absolute_folders, member_folders
from api.host.owner import prepare_folder
from api.host.run import start_and_report, stop_cluster
from api.recovery import steps
from api.recovery.census import take_census
from api.recovery.losses import newest_state
from api.recovery.plan import (
    choose_setup,
    choose_sources,
    key_file,
    member_dirs,
    old_shape,
    refuse_quorum,
    server_folders,
)
from api.recovery.quorum import Voters, find_voters
from api.recovery.remains import Remains, find_disks, find_sources, free_aside, require_unused
from api.recovery.root_name import root_name_in, stored_root_name
from cluster.config import FILE_NAME, Identity, load
from cluster.disk import lock_folder
from cluster.errors import Refused, Unavailable
from cluster.exit_codes import CommandExit
from cluster.identity import Credentials, read_cluster_keys, read_credentials, write_cluster_keys, write_credentials
from cluster.local import hints
from cluster.local.create import Shape, require_utf8_path
from cluster.local.hosts import is_this_host
from cluster.local.owner import act_as_owner, refuse_files_of_root
from cluster.local.public import advice_for
from cluster.local.restored import MADE_FILE, PLAN_FILE, RECOVERING, Restored, Snapshot
from cluster.local.services import refuse_outside_sandbox
from cluster.local.setup import Setup
from cluster.local.sudo import readable, require_access
from cluster.local.supervisor import RUN_NAME, locked, supervisor_pid
from cluster.local.takeover import refuse_unfinished_remains
from cluster.ports import require_reachable_name
from metaraft.recovery.sources import Source, examine, verify_member

_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
_PORT = click.IntRange(0, 65535)


@dataclasses.dataclass(frozen=True)
class _Options:
    disks: tuple[str, ...]
    member_dir: tuple[str, ...]
    backup: str | None
    cluster_key_file: Path | None
    credentials_file: Path | None
    lose_encrypted: bool
    owner: str | None
    address: str | None
    port: int | None
    admin_port: int | None
    force: bool
    plan: bool
    yes: bool
    as_json: bool


@click.command()
@directory_argument(required=True)
@click.option(
    "--disk",
    "disks",
    multiple=True,
    metavar="FOLDER",
    callback=absolute_folders,
    help="A disk of the old cluster, unless DIRECTORY knows it; once for each.",
)
@click.option(
    "--member-dir",
    multiple=True,
    metavar="FOLDER",
    callback=member_folders,
    help="A folder for metadata members, which may have old ones; once for each drive.",
)
@click.option("--backup", metavar="DEST", help="A backup file or a full backup, for what this host lacks.")
@click.option("--cluster-key-file", type=_FILE, help="The old cluster.key, unless DIRECTORY has it.")
@click.option("--credentials-file", type=_FILE, help="The old credentials.json, if the cluster key is lost.")
@click.option("--lose-encrypted", is_flag=True, help="Go on although encrypted objects will be unreadable.")
@click.option(
    "--from", "owner", metavar="SOURCE", help="Use the metadata with this cluster id or path, and not the newest."
)
@click.option("--address", help="Where other hosts reach this one (default: as before).")
@click.option("--port", type=_PORT, help="S3 and native objects (default: as before).")
@click.option("--admin-port", type=_PORT, help="Operator API (default: as before).")
@click.option("--force", is_flag=True, help="Go on although a majority of the members looks intact.")
@plan_option
@yes_option
@json_option
def recover(directory: str, **given: Any) -> None:
    """Make a working cluster in DIRECTORY from what is left of a lost one, and start it.

    It takes the newest metadata among the members, the mirrors on the disks and a backup. If all are damaged, it
    saves what verifies. It first shows what comes back, and asks. The old files are kept.
    If it was interrupted, run it again.

    \b
    Exit codes: 0 all disks and objects are back; 8 some are missing, or a source is damaged.
    """
    options, folder = _Options(**given), directory_of(directory).resolve()
    for path in (str(folder), *options.disks, *options.member_dir):
        require_utf8_path(Path(path))
    if options.address is not None:
        require_reachable_name(options.address)
        if not is_this_host(options.address):
            raise Refused("BadAddress", f"{options.address} is not an address of this host")
    options = _as_owner(directory_of(directory), options)
    with _work_folder(folder):
        if (plan := steps.stored_plan(folder)) is not None:
            _continue(folder, plan, options)
        else:
            plan = _made_before(folder, options) or _begin(folder, options)
        code = 0
        if not options.plan:
            with redirect_stdout(sys.stderr if options.as_json else sys.stdout):
                code = _start(folder, plan, options)
    sys.exit(code or (CommandExit.OK if plan.is_whole else CommandExit.INCOMPLETE))


def _as_owner(folder: Path, options: _Options) -> _Options:
    """Act as the owner of the folder, and return the options with files that the owner can read."""
    is_file = options.backup is not None and not is_destination(options.backup)
    act_as_owner(folder, starts=True)
    refuse_files_of_root(folder)
    for disk in map(Path, options.disks):
        refuse_outside_sandbox(folder, disk)
        require_access(disk)
    for one in options.member_dir:
        prepare_folder(folder, Path(one), plan=options.plan)
    if options.backup and is_file:
        options = dataclasses.replace(options, backup=str(readable(Path(options.backup))))
    elif options.backup and not is_remote(options.backup):
        require_access(Path(options.backup))
    key, root = readable(options.cluster_key_file), readable(options.credentials_file)
    return dataclasses.replace(options, cluster_key_file=key, credentials_file=root)


@contextmanager
def _work_folder(folder: Path) -> Iterator[None]:
    """Lock out other recoveries. The work folder stays only if it has a plan. Raises Refused (RecoveryUnderWay)."""
    work, existed = folder / RECOVERING, folder.exists()
    work.mkdir(mode=0o700, parents=True, exist_ok=True)
    try:
        lock = lock_folder(work)
    except BlockingIOError:
        raise Refused("RecoveryUnderWay", f"another `trilith recover` runs in {folder}") from None
    try:
        yield
    finally:
        if not any((work / name).exists() for name in (PLAN_FILE, MADE_FILE)):
            shutil.rmtree(work)
        if not existed and not any(folder.iterdir()):
            folder.rmdir()
        os.close(lock)


def _continue(folder: Path, plan: steps.Recovery, options: _Options) -> None:
    if (own := Path(plan.aside).parent).exists() and not own.samefile(folder):
        advice = f"{hints.recover(str(own))} completes that. If the copy replaces the original, move it there"
        raise Refused("CopiedFolder", f"{folder} is a copy of {own}, whose recovery was interrupted; {advice}")
    if options.plan or not {*map(os.path.realpath, options.disks)} <= {*plan.disks, *plan.unused_disks}:
        advice = f"{hints.recover(str(folder))} completes it, and `trilith disk add` adds further disks then"
        raise Refused("RecoveryUnderWay", f"a recovery in {folder} was interrupted; {advice}")
    say("continuing the interrupted recovery")
    with locked(folder / RUN_NAME):
        steps.carry_out(folder, plan)


def _made_before(folder: Path, options: _Options) -> steps.Recovery | None:
    """The plan of a recovery that lacks only its start, unless that cluster was lost in its turn."""
    plan = steps.stored_plan(folder, MADE_FILE)
    if plan is None or options.plan or options.force or options.owner not in (None, plan.facts.snapshot.cluster_id):
        return None
    found = find_disks(folder, ())
    found.sources = find_sources(found)
    voters = found.config and find_voters(found, found.config)
    return plan if voters and len(voters.running | voters.intact) >= voters.needed else None


def _begin(folder: Path, options: _Options) -> steps.Recovery:
    """Show what comes back. Unless only the plan is wanted, ask, and create the cluster."""
    steps.clear_work(folder)
    found = find_disks(folder, map(Path, options.disks))
    if not found.disks and found.config is None and options.backup and is_destination(options.backup):
        command = f"{hints.program()} backup restore {shlex.join((canonical(options.backup), str(folder)))}"
        raise Refused(
            "NoDisk", f"give the old disks by --disk. If none is left, run `{command}`, with new disks by --disk"
        )
    if found.config is not None:  # before the database of a cluster that works is read
        refuse_quorum(find_voters(found, found.config), found, "", force=True)
    key, root = (
        key_file(found, options.cluster_key_file, "cluster_key"),
        key_file(found, options.credentials_file, "credentials"),
    )
    for read, file in ((read_cluster_keys, key), (read_credentials, root)):
        if file is not None:
            read(file)
    findings = _examine(found, options, key, root)
    print_findings(findings, as_json=options.as_json)
    check_named_keys(findings.state, key, may_lose=options.lose_encrypted or options.plan)
    snapshot = msgspec.convert(findings.state.snapshot, Snapshot, from_attributes=True)
    plan = steps.Recovery(
        facts=Restored(snapshot, findings.state.disks),
        shape=findings.shape,
        disks=tuple(map(str, findings.disks.values())),
        unused_disks=tuple(str(one) for one in found.disks if one not in findings.disks.values()),
        members=tuple(map(str, found.members)),
        aside=str(free_aside(folder)),
        advice=tuple(next_steps(findings)),
        is_whole=findings.is_whole,
    )
    if options.plan:
        return plan
    if not options.yes:
        confirm("nothing was changed; --yes goes on without this question")
    _stop_old(findings)
    with locked(folder / RUN_NAME):
        require_unused(found.members, found.disks)
        steps.begin(folder, plan, findings.key_file, root or _new_root_key(findings))
        steps.carry_out(folder, plan)
    return plan


def _examine(found: Remains, options: _Options, given_key: Path | None, root: Path | None) -> Findings:
    work = found.folder / RECOVERING
    with _opened_backup(options.backup, work, given_key) as (backups, chunk_ids, key):
        say("looking for the metadata")
        found.sources = find_sources(found, [*map(Path, options.member_dir)], backups)
        sources = choose_sources(found, options.owner)
        packed, setup = choose_setup(found, sources[0].cluster_id)
        if setup is None:
            refuse_unfinished_remains(found.folder)
        voters = _verified_voters(found, sources, setup) if setup else None
        if setup and voters:
            refuse_quorum(voters, found, setup.host, force=options.force or options.owner is not None)
        say("rebuilding the newest state")
        secrets = setup.secrets(key) if setup else None
        root_name = stored_root_name(root, secrets)
        losses = newest_state(found, sources, packed, root_name, file := work / steps.METADATA_FILE)
        state = verify_backup(file, key)
        removed = {disk.disk_id for disk in state.disks if disk.state == "removed"}
        disks = {one.disk_id: path for path, one in found.disks.items() if one.disk_id not in removed}
        say("comparing it with the disks")
        census = take_census(file, disks, chunk_ids, work / "census")
    shape = _with_ports(old_shape(setup, voters, state.snapshot.level, options.address), options)
    volumes = server_folders(found, setup.config if setup else None)
    members = options.member_dir or (volumes if len(volumes) >= shape.members > 1 else ())
    shape = dataclasses.replace(shape, member_dir=member_dirs(found, members))
    server = (
        Server(volumes, root_name or root_name_in(file) or os.getenv("MINIO_ROOT_USER", "minioadmin"))
        if volumes
        else None
    )
    return Findings(
        found, state, disks, census, setup, secrets, voters, shape, key, bool(root_name), options.backup, losses, server
    )


def _verified_voters(found: Remains, sources: Iterable[Source], setup: Setup) -> Voters:
    """A member counts as intact only after all its rows were read."""
    voters = find_voters(found, setup.config)
    if not len(voters.running) < voters.needed <= len(voters.running | voters.intact):
        return voters
    for one in sources:
        if one.kind == "member" and one.path.name not in voters.running:
            say(f"verifying {one.path}")
            verify_member(one)
    return find_voters(found, setup.config)


def _new_root_key(findings: Findings) -> Path | None:
    """`trilith server` takes a new password, but no new name. So a lost root key is replaced under its name."""
    if findings.has_root or findings.server is None:
        return None
    file = findings.found.folder / RECOVERING / "root.json"
    write_credentials(file, Credentials(findings.server.root_name, token_urlsafe(30)))
    return file


def _with_ports(shape: Shape, options: _Options) -> Shape:
    ports: dict[str, Any] = {"port": options.port, "admin_port": options.admin_port}
    return dataclasses.replace(shape, **{name: port for name, port in ports.items() if port is not None})


@contextmanager
def _opened_backup(
    text: str | None, work: Path, key: Path | None
) -> Iterator[tuple[list[Path], Iterable[bytes], Path | None]]:
    """The file with the metadata of a backup, the ids of its chunks, and a file with the cluster keys. A full backup
    knows the former keys that it needs."""
    if text is None:
        yield [], (), key
    elif is_destination(text):
        with open_destination(text, work, key_file=key) as destination:
            run = destination.choose(None)
            destination.fetch_metadata(run, work / "backup")
            if (keys := destination.keys_of(run)) is not None:
                write_cluster_keys(key := work / "backup.key", keys)
            yield [work / "backup"], destination.chunk_ids(run), key
    else:
        yield [Path(text).resolve(strict=True)], (), key


def _stop_old(findings: Findings) -> None:
    """End this host's old processes. Raises Refused (HasQuorum) or Unavailable (ChangedElsewhere) if other hosts have
    returned while the operator was reading."""
    found, setup = findings.found, findings.setup
    if setup is not None:
        refuse_quorum(find_voters(found, setup.config), found, setup.host, force=True)
    if supervisor_pid(found.folder) is not None:
        with redirect_stdout(sys.stderr):
            stop_cluster(found.folder)
    for one in found.sources:
        if one.kind == "member" and examine(Source("member", one.path)).changes_after(one.end).number:
            raise Unavailable("ChangedElsewhere", f"{one.path} has got further changes meanwhile; run this again")


def _start(folder: Path, plan: steps.Recovery, options: _Options) -> int:
    code = 0
    config = load(folder / FILE_NAME)
    click.echo(f"made cluster {config.cluster_id} in {folder}")
    if os.path.exists(plan.aside):
        click.echo(f"the old configuration and keys are in {plan.aside}")
    if supervisor_pid(folder) is None:
        code = start_and_report(folder, {"port": options.port, "admin_port": options.admin_port})
    for disk in sorted({*plan.disks} - {str(config.path(node.directory)) for node in config.chunkd}):
        say(f"{disk} has gone since the report, so objects may be unreadable; mount it, and run `trilith disk add`")
        code = code or CommandExit.INCOMPLETE
    if advice := advice_for(folder / Identity().tls, filter(None, [plan.shape.address])):
        say(advice)
    click.echo("\n".join(("Next:", *plan.advice)))
    (folder / RECOVERING / MADE_FILE).unlink()
    return code
