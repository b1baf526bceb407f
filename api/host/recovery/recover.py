"""Rebuilds a working cluster from the surviving files of a lost cluster, for `trilith recover` (docs/recovery.md)."""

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

from api.client.terminal import say
from api.host.background import stop_cluster
from api.host.backup.opening import canonical, is_destination, is_remote, open_destination
from api.host.backup.verified import Verified, check_named_keys, verify_backup
from api.host.owner import prepare_folder
from api.host.recovery import steps
from api.host.recovery.losses import LOSSES_FILE, Losses, newest_state
from api.host.recovery.object_counts import Census, take_census
from api.host.recovery.plan import (
    choose_setup,
    choose_sources,
    key_file,
    member_dirs,
    old_shape,
    refuse_quorum,
    server_folders,
)
from api.host.recovery.quorum import Voters, find_voters
from api.host.recovery.surviving_files import Remains, find_disks, find_sources, free_aside, require_unused
from cluster.config import Identity
from cluster.disk import lock_folder
from cluster.errors import Refused, Unavailable
from cluster.identity import Credentials, read_cluster_keys, read_credentials, write_cluster_keys, write_credentials
from cluster.local import hints
from cluster.local.create import Shape, require_utf8_path
from cluster.local.hints import program
from cluster.local.hosts import is_this_host
from cluster.local.owner import act_as_owner, refuse_files_of_root
from cluster.local.restored import MADE_FILE, PLAN_FILE, RECOVERING, OldDisk, Restored, Snapshot
from cluster.local.services import refuse_outside_sandbox
from cluster.local.setup import Secrets, Setup
from cluster.local.sudo import readable, require_access
from cluster.local.supervisor import RUN_NAME, locked, supervisor_pid
from cluster.local.takeover import refuse_unfinished_remains
from cluster.ports import require_reachable_name
from metaraft.raft.membership import RESIZE_LEVEL
from metaraft.recovery.salvage.objects import NOBODY
from metaraft.recovery.sources import MetadataSource, examine, verify_member
from metaraft.rows.access import decode_user
from metaraft.rows.lmdb import LmdbReader
from metaraft.rows.lookups import decode_bucket, rows_below
from metaraft.rows.schema import Kind, prefix, user_id_key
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

    @property
    def goes_back(self) -> bool:
        """Whether the user chose to roll back to the backup file, instead of using the newest metadata."""
        return self.backup is not None and self.owner == os.path.realpath(self.backup)


@dataclass(frozen=True)
class Server:
    """The folder arguments and the root user name of a `trilith server` that is being recovered."""

    folders: tuple[str, ...]
    root_name: str


@dataclass(frozen=True)
class Findings:
    """What a recovery has found, before it changes anything.

    `state` is the rebuilt metadata, and `disks` maps disk ids to the folders to adopt. `secrets` is None if no cluster
    key decrypts the secrets in `setup`. `has_root` says whether the root key is known. `goes_back` says whether the
    user chose to roll back to a backup file.
    """

    found: Remains
    state: Verified
    disks: dict[str, Path]
    census: Census
    setup: Setup | None
    secrets: Secrets | None
    voters: Voters | None
    shape: Shape
    key_file: Path | None
    has_root: bool
    backup: str | None
    losses: Losses
    server: Server | None
    goes_back: bool = False

    @property
    def missing_disks(self) -> list[OldDisk]:
        return [one for one in self.state.disks if one.state != "removed" and one.disk_id not in self.disks]

    @property
    def is_whole(self) -> bool:
        return self.has_all_objects and not self.missing_disks

    @property
    def has_all_objects(self) -> bool:
        """Whether all objects and keys can be recovered, and no damaged source may have had a later state."""
        is_damaged = any(one.damage for one in self.found.sources)
        has_keys = all(one.opens for one in self.state.named_keys)
        return has_keys and not (self.census.unreadable or is_damaged)

    @property
    def other_hosts(self) -> list[str]:
        """The addresses of the other hosts that had a member or a missing disk."""
        hosts = {*(self.voters.hosts.values() if self.voters else ()), *(one.host for one in self.missing_disks)}
        return sorted(hosts - {"", self.setup.host if self.setup else ""})


class Review(NamedTuple):
    """The callbacks with which the user reviews a recovery.

    `show` receives what the recovery has found. `confirm` is called before any change, and raises Refused to cancel the
    recovery.
    """

    show: Callable[[Findings], None]
    confirm: Callable[[], None]


@contextmanager
def recovered(given: Path, options: RecoveryOptions, review: Review) -> Iterator[steps.Recovery]:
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
    options = _as_owner(given, options)
    with _work_folder(folder):
        if (plan := steps.stored_plan(folder)) is not None:
            _continue(folder, plan, options)
        yield plan or _made_before(folder, options) or _begin(folder, options, review)


def _as_owner(folder: Path, options: RecoveryOptions) -> RecoveryOptions:
    """Switch to the user who owns the folder, and return the options with files that this user can read."""
    is_file = options.backup is not None and not is_destination(options.backup)
    act_as_owner(folder, starts=True)
    refuse_files_of_root(folder)
    for disk in map(Path, options.disks):
        refuse_outside_sandbox(folder, disk)
        require_access(disk)
    for one in (*options.member_dir, *options.new_drives):
        prepare_folder(folder, Path(one), plan=options.plan)
    if options.backup and is_file:
        file = readable(Path(options.backup))
        owner = str(file.resolve()) if options.owner == options.backup else options.owner
        options = dataclasses.replace(options, backup=str(file), owner=owner)
    elif options.backup and not is_remote(options.backup):
        require_access(Path(options.backup))
    key, root = readable(options.cluster_key_file), readable(options.credentials_file)
    return dataclasses.replace(options, cluster_key_file=key, credentials_file=root)


@contextmanager
def _work_folder(folder: Path) -> Iterator[None]:
    """Create and lock the recovery's work folder. On exit, it is deleted unless it contains a plan.

    Raises Refused (RecoveryUnderWay) if another recovery holds the lock.
    """
    work, existed = folder / RECOVERING, folder.exists()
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


def _continue(folder: Path, plan: steps.Recovery, options: RecoveryOptions) -> None:
    if (own := Path(plan.aside).parent).exists() and not own.samefile(folder):
        advice = (
            f"{hints.recover(str(own))} completes that recovery. If the copy is meant to replace the original, "
            "move it to the original path"
        )
        raise Refused("CopiedFolder", f"{folder} is a copy of {own}, whose recovery was interrupted; {advice}")
    if options.plan or not {*map(os.path.realpath, options.disks)} <= {*plan.disks, *plan.unused_disks}:
        advice = (
            f"{hints.recover(str(folder))} completes it; afterwards, you can add more disks with `trilith disk add`"
        )
        raise Refused("RecoveryUnderWay", f"a recovery in {folder} was interrupted; {advice}")
    say("continuing the interrupted recovery")
    with locked(folder / RUN_NAME):
        steps.carry_out(folder, plan)


def _made_before(folder: Path, options: RecoveryOptions) -> steps.Recovery | None:
    """Return the plan of a finished recovery whose cluster has not been started yet.

    Returns None if there is no such plan, or if that cluster has been lost again.
    """
    plan = steps.stored_plan(folder, MADE_FILE)
    if plan is None or options.plan or options.force or options.owner not in (None, plan.facts.snapshot.cluster_id):
        return None
    found = find_disks(folder, ())
    found.sources = find_sources(found)
    voters = found.config and find_voters(found, found.config)
    return plan if voters and len(voters.running | voters.intact) >= voters.needed else None


def _begin(folder: Path, options: RecoveryOptions, review: Review) -> steps.Recovery:
    """Start a new recovery: show what can be recovered, ask for confirmation, and create the cluster.

    With `options.plan`, return after showing the findings.
    """
    steps.clear_work(folder)
    found = find_disks(folder, map(Path, options.disks))
    if not found.disks and found.config is None and options.backup and is_destination(options.backup):
        command = f"{hints.program()} backup restore {shlex.join((canonical(options.backup), str(folder)))}"
        raise Refused(
            "NoDisk",
            f"no disk was found; specify the old disks with --disk. If none is left, run `{command}`, "
            "with new disks given by --disk",
        )
    if options.goes_back and supervisor_pid(folder) is not None:
        raise Refused("HasQuorum", f"the cluster in {folder} is running; to go back to the backup, stop it first")
    if found.config is not None:  # check for a working cluster first, before its database is read
        refuse_quorum(find_voters(found, found.config), found, "", force=True)
    key, root = (
        key_file(found, options.cluster_key_file, "cluster_key"),
        key_file(found, options.credentials_file, "credentials"),
    )
    for read, file in ((read_cluster_keys, key), (read_credentials, root)):
        if file is not None:
            read(file)
    findings = _examine(found, options, key, root)
    review.show(findings)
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
        has_all_objects=findings.has_all_objects,
    )
    if options.plan:
        return plan
    review.confirm()
    _stop_old(findings)
    with locked(folder / RUN_NAME):
        require_unused(found.members, found.disks)
        steps.begin(folder, plan, findings.key_file, root or _new_root_key(findings))
        steps.carry_out(folder, plan)
    return plan


def _examine(found: Remains, options: RecoveryOptions, given_key: Path | None, root: Path | None) -> Findings:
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
        say("rebuilding the metadata")
        secrets = setup.secrets(key) if setup else None
        root_name = stored_root_name(root, secrets)
        losses = newest_state(found, sources, packed, root_name, file := work / steps.METADATA_FILE)
        state = verify_backup(file, key)
        removed = {disk.disk_id for disk in state.disks if disk.state == "removed"}
        disks = {one.disk_id: path for path, one in found.disks.items() if one.disk_id not in removed}
        say("comparing the metadata with the disks")
        census = take_census(file, disks, chunk_ids, work / "census")
    shape = _with_ports(old_shape(setup, voters, state.snapshot.level, options.address), options)
    volumes = server_folders(found) if setup and setup.is_server else ()
    members = options.member_dir or (volumes if len(volumes) >= shape.members > 1 else ())
    shape = dataclasses.replace(shape, member_dir=member_dirs(found, members), is_server=bool(volumes))
    server = (
        Server(volumes, root_name or root_name_in(file) or os.getenv("MINIO_ROOT_USER", "minioadmin"))
        if volumes
        else None
    )
    findings = Findings(
        found, state, disks, census, setup, secrets, voters, shape, key, bool(root_name), options.backup, losses, server
    )
    return dataclasses.replace(findings, goes_back=options.goes_back)


def _verified_voters(found: Remains, sources: Iterable[MetadataSource], setup: Setup) -> Voters:
    """Return the state of the voting members, after verifying the members on which the old cluster's quorum depends.

    A member counts as intact only after all its rows have been read.
    """
    voters = find_voters(found, setup.config)
    if not len(voters.running) < voters.needed <= len(voters.running | voters.intact):
        return voters
    for one in sources:
        if one.kind == "member" and one.path.name not in voters.running:
            say(f"verifying {one.path}")
            verify_member(one)
    return find_voters(found, setup.config)


def _new_root_key(findings: Findings) -> Path | None:
    """Create a new root key for a server whose root key is lost, and return its file, or None if none is needed.

    The key keeps the old root user name, because `trilith server` accepts a new password but not a new name.
    """
    if findings.has_root or findings.server is None:
        return None
    file = findings.found.folder / RECOVERING / "root.json"
    write_credentials(file, Credentials(findings.server.root_name, token_urlsafe(30)))
    return file


def _with_ports(shape: Shape, options: RecoveryOptions) -> Shape:
    ports: dict[str, Any] = {"port": options.port, "admin_port": options.admin_port}
    return dataclasses.replace(shape, **{name: port for name, port in ports.items() if port is not None})


@contextmanager
def _opened_backup(
    text: str | None, work: Path, key: Path | None
) -> Iterator[tuple[list[Path], Iterable[bytes], Path | None]]:
    """Open a backup, and yield its metadata files, the ids of its chunks, and a file with the cluster keys.

    A full backup also supplies the previous cluster keys that it needs.
    """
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
    """Stop this host's old processes.

    Raises Refused (HasQuorum) or Unavailable (ChangedElsewhere) if other hosts have returned while the operator was
    reviewing the plan.
    """
    found, setup = findings.found, findings.setup
    if setup is not None:
        refuse_quorum(find_voters(found, setup.config), found, setup.host, force=True)
    if supervisor_pid(found.folder) is not None:
        say(stop_cluster(found.folder))
    for one in found.sources:
        if one.kind == "member" and examine(MetadataSource("member", one.path)).changes_after(one.end).number:
            raise Unavailable(
                "ChangedElsewhere", f"{one.path} has received more changes in the meantime; run this again"
            )


def next_steps(findings: Findings) -> Iterator[str]:
    """Yield the instructions that the operator should follow after the recovered cluster starts, each with its
    commands."""
    folder, missing = shlex.quote(str(findings.found.folder)), findings.missing_disks

    def command(words: str) -> str:
        return f"    {program()} {words} --dir {folder}"

    if findings.losses.counts:
        yield (
            "  Review what was lost, and reopen the access that was closed, before lifecycle rules expire hidden "
            "versions:"
        )
        yield f"    cat {shlex.quote(str(free_aside(findings.found.folder) / LOSSES_FILE))}"
    if others := findings.other_hosts:
        options = "" if findings.shape.address else " --address ADDRESS"
        options += " --members 5" if findings.voters and len(findings.voters.hosts) > Shape.members else ""
        yield "  Invite the other hosts, or new ones. Add their old disks to the printed join command with --disk:"
        if findings.state.snapshot.level < RESIZE_LEVEL:
            yield command(f"level --raise {RESIZE_LEVEL}")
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
    url, former = (findings.setup.config.s3.public_url, findings.setup.host) if findings.setup else ("", "")
    if urlsplit(url).hostname in {*others, former} - {findings.shape.address}:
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
        yield f"    {program()} down {folder}"
        yield f"    {program()} server {shlex.join(server.folders)}"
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


def root_name_in(file: Path) -> str:
    """Guess the root account from a metadata backup file: the account that owns buckets or users, and is not a user's
    id.

    Returns "" if there is no such account.
    """
    with open_snapshot(file) as txn:
        rows = LmdbReader(txn)
        owners = Counter(decode_bucket(row).owner for _, row in rows_below(rows, prefix(Kind.BUCKET)))
        owners.update(decode_user(row).account for _, row in rows_below(rows, prefix(Kind.USER)))
        names = (name for name, _ in owners.most_common() if name not in ("", NOBODY))
        return next((name for name in names if rows.get(user_id_key(name)) is None), "")
