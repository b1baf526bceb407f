"""Rebuilds a lost cluster from its surviving files, for `trilith recover` (docs/protect/recovery.md)."""

import dataclasses
import os
import shlex
import shutil
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from secrets import token_urlsafe
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import msgspec

from api.client.terminal import print_message
from api.host.background import stop_cluster
from api.host.backup.opening import (
    canonical_destination,
    is_bucket_destination,
    is_full_backup_destination,
    open_destination,
)
from api.host.backup.passwords import BackupSecrets, key_file_for_backup_file
from api.host.backup.verify_metadata import BackupContents, require_decryptable_named_keys, verify_backup
from api.host.owner import make_folder_writable_for_cluster
from api.host.recovery import steps
from api.host.recovery.losses import LOSSES_FILE, MetadataSalvageLosses, rebuild_newest_metadata
from api.host.recovery.object_counts import ObjectCounts, count_readable_objects
from api.host.recovery.plan import (
    choose_key_file,
    choose_member_dirs,
    choose_metadata_sources,
    choose_saved_host_config,
    options_like_old_host,
    require_recovery_needed,
    server_folder_arguments,
)
from api.host.recovery.quorum import Voters, find_voters
from api.host.recovery.surviving_files import (
    SurvivingFiles,
    find_disks,
    find_sources,
    next_aside_folder,
    require_folders_unused,
)
from cluster.config import Identity
from cluster.disk import lock_folder, write_file
from cluster.errors import Refused, Unavailable
from cluster.identity import (
    Credentials,
    read_cluster_keys,
    read_credentials,
    write_credentials,
    write_scratch_cluster_keys,
)
from cluster.local import hints
from cluster.local.create import ClusterOptions, require_utf8_path
from cluster.local.hints import trilith_executable
from cluster.local.hosts import is_this_host
from cluster.local.member_drives import folders_on_separate_drives
from cluster.local.owner import act_as_cluster_owner, refuse_root_owned_files
from cluster.local.restored import MADE_FILE, PLAN_FILE, RECOVERY_FOLDER, OldDisk, RestoreRecord, SnapshotInfo
from cluster.local.services import refuse_folder_outside_sandbox
from cluster.local.setup import HostConfigBackup, Secrets
from cluster.local.standby import refuse_on_standby
from cluster.local.sudo import readable_input_path, require_owner_can_access
from cluster.local.supervisor import RUN_NAME, hold_supervisor_lock, supervisor_pid
from cluster.local.takeover import refuse_partial_minio_import
from cluster.ports import require_reachable_name
from metaraft.mirror.key_copies import rebuild_key_file
from metaraft.recovery.salvage.objects import LOST_AND_FOUND_OWNER
from metaraft.recovery.sources import MetadataSource, examine_source, verify_member
from metaraft.rows.access import decode_user
from metaraft.rows.lmdb import LmdbReader
from metaraft.rows.lookups import decode_bucket, rows_with_prefix
from metaraft.rows.schema import Kind, kind_prefix, user_id_key
from metaraft.snapshot.snapshot_file import open_snapshot


@dataclasses.dataclass(frozen=True)
class RecoveryOptions:
    """The options of `trilith recover`. `owner` is the value of --from."""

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
    new_drives: tuple[str, ...] = ()
    password: str = dataclasses.field(default="", repr=False)

    @property
    def rolls_back_to_backup(self) -> bool:
        """Whether the user chose to roll back to the backup file, instead of using the newest metadata."""
        return self.backup is not None and self.owner == os.path.realpath(self.backup)


@dataclass(frozen=True)
class ServerArguments:
    """The folder arguments and the root user name of a `trilith server` that is being recovered."""

    folders: tuple[str, ...]
    root_name: str


@dataclass(frozen=True)
class RecoveryFindings:
    """What a recovery has found, before it changes anything.

    `state` is the rebuilt metadata, and `disks` maps disk ids to the folders to adopt. `secrets` is None if no cluster
    key decrypts the secrets in `setup`. `has_root` says whether the root key is known. `rolls_back_to_backup` says
    whether the user chose to roll back to a backup file.
    """

    found: SurvivingFiles
    state: BackupContents
    disks: dict[str, Path]
    census: ObjectCounts
    setup: HostConfigBackup | None
    secrets: Secrets | None
    voters: Voters | None
    shape: ClusterOptions
    key_file: Path | None
    has_root: bool
    backup: str | None
    losses: MetadataSalvageLosses
    server: ServerArguments | None
    rolls_back_to_backup: bool = False

    @property
    def missing_disks(self) -> list[OldDisk]:
        return [one for one in self.state.disks if one.state != "removed" and one.disk_id not in self.disks]

    @property
    def is_complete(self) -> bool:
        return self.has_all_objects and not self.missing_disks

    @property
    def has_all_objects(self) -> bool:
        """Whether all objects and keys can be recovered, and none of the damaged copies of the metadata may have had a
        later state."""
        is_damaged = any(one.damage for one in self.found.sources)
        has_keys = all(one.opens for one in self.state.named_keys)
        return has_keys and not (self.census.unreadable or is_damaged)

    @property
    def other_hosts(self) -> list[str]:
        """The addresses of the other hosts that had a member or a missing disk."""
        hosts = {*(self.voters.hosts.values() if self.voters else ()), *(one.host for one in self.missing_disks)}
        return sorted(hosts - {"", self.setup.host if self.setup else ""})


class ReviewCallbacks(NamedTuple):
    """The callbacks with which the user reviews a recovery.

    `show` receives what the recovery has found. `confirm` is called before any change, and raises Refused to cancel the
    recovery.
    """

    show: Callable[[RecoveryFindings], None]
    confirm: Callable[[], None]


@contextmanager
def recover_cluster(given: Path, options: RecoveryOptions, review: ReviewCallbacks) -> Iterator[steps.RecoveryPlan]:
    """Create the recovered cluster in the folder `given`, or continue an interrupted recovery.

    With `options.plan`, nothing is changed. The caller starts the cluster inside this context, which locks out other
    recoveries. Raises Refused: HasQuorum if the old cluster works, NothingFound or NoDisk if too little is left, and
    RecoveryUnderWay during another recovery.
    """
    folder = given.resolve()
    for path in (str(folder), *options.disks, *options.member_dir):
        require_utf8_path(Path(path))
    if options.address is not None:
        require_reachable_name(options.address)
        if not is_this_host(options.address):
            raise Refused("BadAddress", f"{options.address} is not an address of this host")
    options = _switch_to_folder_owner(given, options)
    refuse_on_standby(given, "promote it, or start it with a new token and --discard-newer")
    with _locked_work_folder(folder):
        if (plan := steps.read_stored_plan(folder)) is not None:
            _resume_recovery(folder, plan, options)
        yield plan or _finished_recovery_plan(folder, options) or _begin_recovery(folder, options, review)


def _switch_to_folder_owner(folder: Path, options: RecoveryOptions) -> RecoveryOptions:
    """Switch to the user who owns the folder, and return the options with files that this user can read."""
    is_file = options.backup is not None and not is_full_backup_destination(options.backup)
    act_as_cluster_owner(folder, starts=True)
    refuse_root_owned_files(folder)
    for disk in map(Path, options.disks):
        refuse_folder_outside_sandbox(folder, disk)
        require_owner_can_access(disk)
    for one in (*options.member_dir, *options.new_drives):
        make_folder_writable_for_cluster(folder, Path(one), plan=options.plan)
    if options.backup and is_file:
        file = readable_input_path(Path(options.backup))
        owner = str(file.resolve()) if options.owner == options.backup else options.owner
        options = dataclasses.replace(options, backup=str(file), owner=owner)
    elif options.backup and not is_bucket_destination(options.backup):
        require_owner_can_access(Path(options.backup))
    key, root = readable_input_path(options.cluster_key_file), readable_input_path(options.credentials_file)
    return dataclasses.replace(options, cluster_key_file=key, credentials_file=root)


@contextmanager
def _locked_work_folder(folder: Path) -> Iterator[None]:
    """Create and lock the recovery's work folder. On exit, it is deleted unless it contains a plan.

    Raises Refused (RecoveryUnderWay) if another recovery holds the lock.
    """
    work, existed = folder / RECOVERY_FOLDER, folder.exists()
    work.mkdir(mode=0o700, parents=True, exist_ok=True)
    lock = lock_folder(work, busy=Refused("RecoveryUnderWay", f"another `trilith recover` is running in {folder}"))
    try:
        yield
    finally:
        if not any((work / name).exists() for name in (PLAN_FILE, MADE_FILE)):
            shutil.rmtree(work)
        if not existed and not any(folder.iterdir()):
            folder.rmdir()
        os.close(lock)


def _resume_recovery(folder: Path, plan: steps.RecoveryPlan, options: RecoveryOptions) -> None:
    if (own := Path(plan.aside).parent).exists() and not own.samefile(folder):
        advice = (
            f"{hints.recover_command(str(own))} completes that recovery. If the copy is meant to replace the original, "
            "move it to the original path"
        )
        raise Refused("CopiedFolder", f"{folder} is a copy of {own}, whose recovery was interrupted; {advice}")
    if options.plan or not {*map(os.path.realpath, options.disks)} <= {*plan.disks, *plan.unused_disks}:
        advice = (
            f"{hints.recover_command(str(folder))} completes it; afterwards, "
            "you can add more disks with `trilith disk add`"
        )
        raise Refused("RecoveryUnderWay", f"a recovery in {folder} was interrupted; {advice}")
    print_message("continuing the interrupted recovery")
    with hold_supervisor_lock(folder / RUN_NAME):
        steps.run_recovery_steps(folder, plan)


def _finished_recovery_plan(folder: Path, options: RecoveryOptions) -> steps.RecoveryPlan | None:
    """Return the plan of a finished recovery whose cluster has not been started yet.

    Returns None if there is no such plan, or if that cluster has been lost again.
    """
    plan = steps.read_stored_plan(folder, MADE_FILE)
    if plan is None or options.plan or options.force or options.owner not in (None, plan.facts.snapshot.cluster_id):
        return None
    found = find_disks(folder, ())
    found.sources = find_sources(found)
    voters = found.config and find_voters(found, found.config)
    return plan if voters and len(voters.running | voters.intact) >= voters.needed else None


def _begin_recovery(folder: Path, options: RecoveryOptions, review: ReviewCallbacks) -> steps.RecoveryPlan:
    """Start a new recovery: show what can be recovered, ask for confirmation, and create the cluster.

    With `options.plan`, return after showing what can be recovered.
    """
    steps.clear_work_folder(folder)
    found = find_disks(folder, map(Path, options.disks))
    if not found.disks and found.config is None and options.backup and is_full_backup_destination(options.backup):
        command = (
            f"{hints.trilith_executable()} backup restore "
            f"{shlex.join((canonical_destination(options.backup), str(folder)))}"
        )
        raise Refused(
            "NoDisk",
            f"no disk was found; specify the old disks with --disk. If none is left, run `{command}`, "
            "with new disks given by --disk",
        )
    if options.rolls_back_to_backup and supervisor_pid(folder) is not None:
        raise Refused("HasQuorum", f"the cluster in {folder} is running; to go back to the backup, stop it first")
    if found.config is not None:  # check for a working cluster first, before its database is read
        require_recovery_needed(find_voters(found, found.config), found, "", force=True)
    key, root = (
        choose_key_file(found, options.cluster_key_file, "cluster_key"),
        choose_key_file(found, options.credentials_file, "credentials"),
    )
    key = key or _rebuild_cluster_key(found)
    for read, file in ((read_cluster_keys, key), (read_credentials, root)):
        if file is not None:
            read(file)
    findings = _examine_surviving_files(found, options, key, root)
    review.show(findings)
    require_decryptable_named_keys(findings.state, key, may_lose=options.lose_encrypted or options.plan)
    snapshot = msgspec.convert(findings.state.snapshot, SnapshotInfo, from_attributes=True)
    plan = steps.RecoveryPlan(
        facts=RestoreRecord(snapshot, findings.state.disks),
        shape=findings.shape,
        disks=tuple(map(str, findings.disks.values())),
        unused_disks=tuple(str(one) for one in found.disks if one not in findings.disks.values()),
        members=tuple(map(str, found.members)),
        aside=str(next_aside_folder(folder)),
        advice=tuple(steps_after_recovery(findings)),
        is_whole=findings.is_complete,
        has_all_objects=findings.has_all_objects,
    )
    if options.plan:
        return plan
    review.confirm()
    _stop_old_processes(findings)
    with hold_supervisor_lock(folder / RUN_NAME):
        require_folders_unused(found.members, found.disks)
        steps.store_plan_and_keys(folder, plan, findings.key_file, root or _replace_lost_root_key(findings))
        steps.run_recovery_steps(folder, plan)
    return plan


def _rebuild_cluster_key(found: SurvivingFiles) -> Path | None:
    """Return a file with the cluster key that the data drives have, or None."""
    if not (content := rebuild_key_file((path, one.cluster_id) for path, one in found.disks.items())):
        return None
    write_file(file := found.folder / RECOVERY_FOLDER / "rebuilt.key", content, 0o600)
    try:
        read_cluster_keys(file)
    except Refused as error:  # without the master key, a backup may still supply the cluster key
        print_message(f"the cluster key on the data drives cannot be used: {error.message}")
        return None
    return file


def _examine_surviving_files(
    found: SurvivingFiles, options: RecoveryOptions, given_key: Path | None, root: Path | None
) -> RecoveryFindings:
    work = found.folder / RECOVERY_FOLDER
    given = BackupSecrets(given_key, options.password, tries_root=given_key is None, asks=not options.lose_encrypted)
    with _open_backup(options.backup, work, given) as (backups, chunk_ids, key):
        print_message("looking for the metadata")
        found.sources = find_sources(found, [*map(Path, options.member_dir)], backups)
        sources = choose_metadata_sources(found, options.owner)
        packed, setup = choose_saved_host_config(found, sources[0].cluster_id)
        if setup is None:
            refuse_partial_minio_import(found.folder)
        voters = _find_verified_voters(found, sources, setup) if setup else None
        if setup and voters:
            require_recovery_needed(voters, found, setup.host, force=options.force or options.owner is not None)
        print_message("rebuilding the metadata")
        secrets = setup.decrypt_secrets(key) if setup else None
        root_name = stored_root_name(root, secrets)
        losses = rebuild_newest_metadata(found, sources, packed, root_name, file := work / steps.METADATA_FILE)
        state = verify_backup(file, key)
        removed = {disk.disk_id for disk in state.disks if disk.state == "removed"}
        disks = {one.disk_id: path for path, one in found.disks.items() if one.disk_id not in removed}
        print_message("comparing the metadata with the disks")
        census = count_readable_objects(file, disks, chunk_ids, work / "census")
    shape = _cluster_options_with_ports(options_like_old_host(setup, voters, options.address), options)
    volumes = server_folder_arguments(found) if setup and setup.is_server else ()
    members = options.member_dir or (volumes if len(volumes) >= shape.members > 1 else ())
    member_dir = choose_member_dirs(found, members)
    if not (members or volumes or shape.address) and {*map(Path, member_dir)} <= found.disks.keys():
        writable = [one for one in (*member_dir, *map(str, found.disks)) if os.access(one, os.W_OK)]
        member_dir = folders_on_separate_drives(found.folder, writable, shape.members) or member_dir
    shape = dataclasses.replace(shape, member_dir=member_dir, is_server=bool(volumes))
    server = (
        ServerArguments(volumes, root_name or guess_root_name(file) or os.getenv("MINIO_ROOT_USER", "minioadmin"))
        if volumes
        else None
    )
    findings = RecoveryFindings(
        found, state, disks, census, setup, secrets, voters, shape, key, bool(root_name), options.backup, losses, server
    )
    return dataclasses.replace(findings, rolls_back_to_backup=options.rolls_back_to_backup)


def _find_verified_voters(found: SurvivingFiles, sources: Iterable[MetadataSource], setup: HostConfigBackup) -> Voters:
    """Return the state of the voting members, after verifying the members on which the old cluster's quorum depends.

    A member counts as intact only after all its rows have been read.
    """
    voters = find_voters(found, setup.config)
    if not len(voters.running) < voters.needed <= len(voters.running | voters.intact):
        return voters
    for one in sources:
        if one.kind == "member" and one.path.name not in voters.running:
            print_message(f"verifying {one.path}")
            verify_member(one)
    return find_voters(found, setup.config)


def _replace_lost_root_key(findings: RecoveryFindings) -> Path | None:
    """Create a new root key for a server whose root key is lost, and return its file, or None if none is needed.

    The key keeps the old root user name, because `trilith server` accepts a new password but not a new name.
    """
    if findings.has_root or findings.server is None:
        return None
    file = findings.found.folder / RECOVERY_FOLDER / "root.json"
    write_credentials(file, Credentials(findings.server.root_name, token_urlsafe(30)))
    return file


def _cluster_options_with_ports(shape: ClusterOptions, options: RecoveryOptions) -> ClusterOptions:
    ports: dict[str, Any] = {"port": options.port, "admin_port": options.admin_port}
    return dataclasses.replace(shape, **{name: port for name, port in ports.items() if port is not None})


@contextmanager
def _open_backup(
    text: str | None, work: Path, given: BackupSecrets
) -> Iterator[tuple[list[Path], Iterable[bytes], Path | None]]:
    """Open a backup, and yield its metadata files, the ids of its chunks, and a file with the cluster keys.

    The backup supplies the keys that its password opens, and the previous keys that it needs.
    """
    key = given.key_file
    if text is None:
        yield [], (), key
    elif is_full_backup_destination(text):
        with open_destination(text, work, secrets=given) as destination:
            run = destination.choose_backup_run(None)
            destination.fetch_metadata(run, work / "backup")
            if (keys := destination.cluster_keys_for_run(run)) is not None:
                write_scratch_cluster_keys(key := work / "backup.key", keys)
            yield [work / "backup"], destination.chunk_ids(run), key
    else:
        yield [file := Path(text).resolve(strict=True)], (), key_file_for_backup_file(file, given, work)


def _stop_old_processes(findings: RecoveryFindings) -> None:
    """Stop this host's old processes.

    Raises Refused (HasQuorum) or Unavailable (ChangedElsewhere) if other hosts have returned while the operator was
    reviewing the plan.
    """
    found, setup = findings.found, findings.setup
    if setup is not None:
        require_recovery_needed(find_voters(found, setup.config), found, setup.host, force=True)
    if supervisor_pid(found.folder) is not None:
        print_message(stop_cluster(found.folder))
    for one in found.sources:
        if (
            one.kind == "member"
            and examine_source(MetadataSource("member", one.path)).summarize_changes_after_position(one.end).number
        ):
            raise Unavailable(
                "ChangedElsewhere", f"{one.path} has received more changes in the meantime; run this again"
            )


def steps_after_recovery(findings: RecoveryFindings) -> Iterator[str]:
    """Yield the instructions that the operator should follow after the recovered cluster starts, each with its
    commands."""
    folder, missing = shlex.quote(str(findings.found.folder)), findings.missing_disks

    def command(words: str) -> str:
        return f"    {trilith_executable()} {words} --dir {folder}"

    if findings.losses.counts:
        yield "  Review what was lost, and reopen the access that was closed:"
        yield f"    cat {shlex.quote(str(next_aside_folder(findings.found.folder) / LOSSES_FILE))}"
    if others := findings.other_hosts:
        options = "" if findings.shape.address else " --address ADDRESS"
        options += " --members 5" if findings.voters and len(findings.voters.hosts) > ClusterOptions.members else ""
        yield "  Invite the other hosts, or new ones. Add their old disks to the printed join command with --disk:"
        yield command(f"host add --count {len(others)}{options}")
    if missing:
        yield "  Add each missing disk that you find on this host, and each new drive:"
        yield command("disk add FOLDER")
    if "backup" in findings.census.unreadable:
        yield "  Restore the data that only the backup has:"
        yield command(f"backup check --repair --from {shlex.quote(findings.backup or '')}")
    if missing:
        yield "  Remove the disks that are permanently lost:"
        yield from (command(f"disk remove {disk.node}") for disk in missing)
    url, previous = (findings.setup.config.s3.public_url, findings.setup.host) if findings.setup else ("", "")
    if urlsplit(url).hostname in {*others, previous} - {findings.shape.address}:
        yield f"  The public URL {url} does not point to this host. If no host returns with that address, change it:"
        yield command("settings set s3.public_url=URL")
    yield (
        "  Replication, notifications, expiry, backups and the freeing of space are paused. "
        "Resume them once you have checked the data:"
    )
    yield command("resume")
    if server := findings.server:
        yield (
            "  Stop the cluster, and start your server with its usual options and variables (root is "
            f"{server.root_name}):"
        )
        yield f"    {trilith_executable()} down {folder}"
        yield f"    {trilith_executable()} server {shlex.join(server.folders)}"
        if findings.missing_disks:
            yield "  Also add each new drive to that command line, after `trilith disk add`."


def stored_root_name(credentials: Path | None, secrets: Secrets | None) -> str:
    """Return the id of the root account, which is the root user's original name, or "" if the root key is lost.

    The id must be kept, because an account with another id would own nothing.
    """
    if credentials is not None:
        return read_credentials(credentials).account_id
    content = secrets.files.get(Identity().credentials) if secrets else None
    return msgspec.json.decode(content, type=Credentials).account_id if content else ""


def guess_root_name(file: Path) -> str:
    """Guess the root account from a metadata backup file: the account that owns buckets or users, and is not a user's
    id.

    Returns "" if there is no such account.
    """
    with open_snapshot(file) as txn:
        rows = LmdbReader(txn)
        owners = Counter(decode_bucket(row).owner for _, row in rows_with_prefix(rows, kind_prefix(Kind.BUCKET)))
        owners.update(decode_user(row).account for _, row in rows_with_prefix(rows, kind_prefix(Kind.USER)))
        names = (name for name, _ in owners.most_common() if name not in ("", LOST_AND_FOUND_OWNER))
        return next((name for name in names if rows.get(user_id_key(name)) is None), "")
