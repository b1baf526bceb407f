"""Creates a cluster: configuration, keys and prepared folders (`trilith init`, and the first `trilith up`).

A draft of the configuration is written first, and is renamed to `cluster.toml` once everything that it references
exists. So `up` never starts a cluster that an interrupted `init` left incomplete. The folders listed in a leftover
draft never belonged to a cluster, and are recreated from scratch.

A member's journal is created only here or for a replacement member (`metaraft.members.folders`). A member without a
journal never votes.
"""

import errno
import mmap
import os
import secrets
import shutil
import stat
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from itertools import batched, count, islice
from pathlib import Path
from typing import Any, Literal

import msgspec

from cluster import identity
from cluster.config import (
    FILE_NAME,
    FORMAT,
    ApiConfig,
    ChunkdConfig,
    Config,
    Identity,
    MemberConfig,
    S3Config,
    StewardConfig,
    TcpAddress,
    dump,
    invalid,
    load,
    role_of,
)
from cluster.disk import sync_directory, write_file
from cluster.errors import Refused
from cluster.feature_level import LEVEL
from cluster.host_files import APPLIED_VARIABLES_FILE, FIRST_LAYOUT_FILE
from cluster.limits import MIB, UNIX_PATH_BYTES_MAX
from cluster.local.first_layout import LAYOUTS
from cluster.local.forks import make_in_fork_node_runner, preload_modules_for_fork
from cluster.local.hints import recover_command
from cluster.local.hosts import is_this_host
from cluster.local.member_drives import folders_on_separate_drives
from cluster.local.public import CERTIFICATE, KEY, PublicAccess, has_own_client_facing_ca, install_or_issue_certificate
from cluster.local.restored import RESTORED_FILE, SET_ASIDE_PREFIX, RestoreRecord, write_restore_record
from cluster.local.role_logs import reason_in_last_log_line
from cluster.local.settings import SHARED_SETTINGS
from cluster.local.setup import HostConfigBackup, Secrets, is_inside_cluster_folder, write_setup_file
from cluster.local.supervisor import RUN_NAME, role_command
from cluster.local.weights import FIRST_WEIGHT, file_system_size_bytes, placement_weight_for_size
from cluster.machine import available_cores_rounded_up, memory_bytes
from cluster.master_key import MasterKey, master_key_for, scratch_key, supplied_master_key, supplying
from cluster.ports import (
    format_listen_address,
    free_loopback_ports,
    free_node_ports,
    refuse_insecure_listen,
    wildcard_address,
)
from cluster.process import make_parent_death_hook
from cluster.twin_files import FORMAT_NAME, duplicate_file_paths, find_disks_in_subfolders, has_format_file
from cluster.volumes import describe_missing_durability
from cluster.work_folder import is_work_folder
lazy from cluster.successors import make_successor_id

STEWARD_NAME = "steward-1"
"""The name of the only steward of a new cluster."""

DRAFT_NAME = f".{FILE_NAME}.draft"
_COPIES = 3
_DISK_FOLDERS = ("space-*/??", "space-*", "temp/space-*/??", "temp/space-*", "temp", "quarantine", "trash")
"""Glob patterns of the folders that `chunkd.store.layout.format_disk` creates on a disk, with subfolders first."""
_SOCKET_NAME_BYTES = 32  # bytes of a socket path that are reserved for the longest node name plus ".sock"


@dataclass(frozen=True)
class ClusterOptions:
    """The options for creating a cluster: its processes, folders and addresses.

    `address` is this host's address, and is set if other hosts will join. `disks` lists the absolute folders of the
    chunk daemons, unless they are inside the cluster folder. The members' folders are spread over the absolute folders
    in `member_dir`; on one machine, they default to separate drives. `weights` has the disks' placement weights, which
    by default follow their sizes. `is_server` marks the cluster folder as belonging to `trilith server`.
    """

    members: int = 3
    chunkds: int = 3
    apis: int = 1
    copies: int | None = None
    transport: Literal["unix", "tcp"] = "unix"
    listen: str = "127.0.0.1"
    port: int = 9000
    admin_port: int = 9001
    admin_listen: str = "127.0.0.1"
    insecure_listen: bool = False
    address: str = ""
    disks: tuple[str, ...] = ()
    member_dir: tuple[str, ...] = ()
    public: PublicAccess | None = None
    root_key: identity.Credentials | None = None
    is_server: bool = False
    weights: tuple[int, ...] = ()


@dataclass(frozen=True)
class RestoreSource:
    """The source of a restored cluster: a verified backup of the old cluster's metadata, and details of that cluster.

    The old key files are set only if the new cluster is to use them. The settings come from `setup`, the backed-up
    configuration of a host. After a recovery, the old cluster must stop (`cluster.successors`).
    """

    snapshot: Path
    restored: RestoreRecord
    cluster_key: Path | None = None
    credentials: Path | None = None
    setup: HostConfigBackup | None = None
    is_recovery: bool = False

    @property
    def secrets(self) -> Secrets:
        """The secrets in the backed-up `setup`. Empty if there is no setup or the cluster key cannot decrypt them."""
        return (self.setup and self.setup.decrypt_secrets(self.cluster_key)) or Secrets()


def initialize_cluster(
    directory: Path, shape: ClusterOptions, origin: RestoreSource | None = None, *, forks: bool = False, **fields: Any
) -> Config:
    """Create a cluster in `directory` and return its configuration.

    The caller must hold the folder's lock (see `locked`). With `forks`, folders are prepared in forked processes, which
    saves time if this process then becomes the supervisor. `fields` are additional configuration values.

    Raises Refused (ClusterExists, BadConfig, BadFolder, FolderNotEmpty, InsecureListen, BadKeys, BadName,
    PrepareFailed; with an origin also NoKeys, NoClusterKey, KeyDiffers).
    """
    directory = directory.resolve()  # the child processes that prepare folders need an absolute path
    require_utf8_path(directory)
    if (directory / FILE_NAME).exists():
        raise Refused(
            "ClusterExists", f"{directory / FILE_NAME} already exists, so this directory already has a cluster"
        )
    if not shape.address and (shape.copies or 0) > shape.chunkds:
        raise Refused(
            "BadConfig", f"--copies {shape.copies} needs at least that many disks, but the cluster has {shape.chunkds}"
        )
    directory.mkdir(parents=True, exist_ok=True)
    if not (shape.member_dir or shape.address or shape.is_server):
        shape = replace(shape, member_dir=folders_on_separate_drives(directory, shape.disks, shape.members))
    draft = directory / DRAFT_NAME
    _clean_up_interrupted_create(draft)
    _refuse_leftover_data(directory, shape, origin)
    config = msgspec.structs.replace(
        _with_restored_settings(_build_config(directory, shape, origin), shape, origin), **fields
    )
    for api in config.api:
        refuse_insecure_listen(api, api.object_listen)
        refuse_insecure_listen(api, api.operator_listen)
    reason = invalid(config)
    if reason is not None:
        raise Refused("BadConfig", reason)
    for folder in shape.member_dir or (directory,):
        require_shared_mmap(Path(folder))
    for path in (str(directory), *shape.member_dir, *shape.disks):
        if reason := describe_missing_durability(Path(path)):
            raise Refused("BadFolder", reason)
    key = master_key_for_new_host(shape, origin.cluster_key if origin else None)
    write_file(draft, dump(config, key).encode(), 0o600 if config.has_secrets else 0o666)
    try:
        if origin is not None:
            write_restore_record(directory, origin.restored)
        if shape.is_server:
            (directory / APPLIED_VARIABLES_FILE).touch()
        with supplying(key):
            _create_keys(config, shape, origin)
            _prepare_node_folders(draft, config, origin, forks=forks and preload_modules_for_fork())
        if origin is None and not shape.is_server:  # a recovery restores this file from the backup
            write_file(directory / FIRST_LAYOUT_FILE, LAYOUTS[False].encode())
    except BaseException:
        _clean_up_interrupted_create(draft)
        raise
    sync_directory(directory)
    draft.rename(directory / FILE_NAME)
    sync_directory(directory)
    return load(directory / FILE_NAME)


def require_utf8_path(directory: Path) -> None:
    """Check that the path is valid UTF-8, as `cluster.toml` requires. Raises Refused (BadFolder) otherwise."""
    try:
        str(directory).encode()
    except UnicodeEncodeError:
        raise Refused(
            "BadFolder", f"the path {os.fsencode(directory)!r} is not UTF-8; choose another directory"
        ) from None


def require_shared_mmap(folder: Path) -> None:
    """Check that the folder's file system supports the shared mmap that LMDB needs.

    Raises Refused (BadFolder) otherwise. Writes nothing if the folder already has a configuration.
    """
    existing = next(one for one in (folder, *folder.parents) if os.path.exists(one))
    try:
        is_new = not (folder / FILE_NAME).exists()
        with tempfile.TemporaryFile(dir=existing) if is_new else (folder / FILE_NAME).open("rb") as file:
            if is_new:
                file.truncate(1)
            mmap.mmap(file.fileno(), 1, access=mmap.ACCESS_READ).close()
    except (OSError, ValueError) as error:
        if getattr(error, "errno", None) == errno.ENODEV:
            raise Refused(
                "BadFolder",
                f"the file system of {folder} has no shared mmap, which the metadata needs. Mount mergerfs with "
                "`cache.files=partial`, virtiofs with `cache=auto`, and other FUSE file systems without `direct_io`",
            ) from None


def _refuse_leftover_data(directory: Path, shape: ClusterOptions, origin: RestoreSource | None) -> None:
    """Check that the new cluster would not overwrite data whose configuration is missing.

    Raises Refused (FolderNotEmpty) for a leftover node folder, and Refused (PrepareFailed) for a disk that is already
    formatted.
    """
    used = [disk for disk in shape.disks if has_format_file(disk)]
    command = recover_command(
        str(directory), used, [one for one in shape.member_dir if one not in (str(directory), *used)]
    )
    members = (member_folder(shape.member_dir, f"meta-{n + 1}", n) for n in range(shape.members))
    others = [*find_disks_in_subfolders(directory), *directory.glob(f"{SET_ASIDE_PREFIX}-*")] if not origin else []
    inner = (name for name in _node_folders(shape, origin) if not _is_empty_disk(directory / name, shape))
    for name in (*inner, *members, *map(str, others)):
        if (directory / name).exists() and not (shape.member_dir and os.path.ismount(directory / name)):
            advice = f"restore that file, or move the folder away. If the file is lost, run {command}"
            raise Refused("FolderNotEmpty", f"{directory / name} exists but {FILE_NAME} does not; {advice}")
    if used:
        found = f"{used[0]} is a disk of an existing cluster, but {directory} has no {FILE_NAME}"
        raise Refused("PrepareFailed", f"{found}. Nothing was created. If that cluster's folder is lost, run {command}")


def _is_empty_disk(folder: Path, shape: ClusterOptions) -> bool:
    return str(folder) in shape.disks and not any(folder.glob("*"))


def member_folder(member_dir: tuple[str, ...], name: str, position: int) -> str:
    """Return the folder of a member. `position` is the member's index among the members of its host, from 0."""
    return str(Path(member_dir[position % len(member_dir)], name)) if member_dir else name


def _clean_up_interrupted_create(draft: Path) -> None:
    """Remove the leftovers of an interrupted `initialize_cluster`: node folders, the restore record, and finally the
    temporary configuration file `draft`."""
    if not draft.exists():
        return
    (draft.parent / RESTORED_FILE).unlink(missing_ok=True)
    config = load(draft)
    for folder in [node.directory for node in config.member] + [node.directory for node in config.chunkd]:
        if not Path(folder).is_absolute():
            shutil.rmtree(draft.parent / folder, ignore_errors=True)
            continue
        if any(folder == node.directory for node in config.member):
            # Check the cluster id, because a drive with another cluster's member may have been mounted here since the
            # interrupted creation.
            if all(config.cluster_id.encode() in file.read_bytes() for file in Path(folder).glob("journal/*.segment")):
                shutil.rmtree(folder, ignore_errors=True)
                with suppress(OSError):
                    sync_directory(Path(folder).parent)
            continue
        with suppress(OSError):
            _undo_disk_format(Path(folder), config.cluster_id)
    # Sync before deleting the draft configuration; without the draft, a surviving folder would look like real data.
    sync_directory(draft.parent)
    draft.unlink()


def _undo_disk_format(folder: Path, cluster_id: str) -> None:
    """Durably undo the formatting of a disk. No other file is removed, because the folder may hold unrelated data."""
    formats = [*reversed(duplicate_file_paths(folder / FORMAT_NAME))]
    if any(file.exists() and cluster_id.encode() not in file.read_bytes() for file in formats):
        return
    for file in (*formats, *duplicate_file_paths(folder / "temp" / FORMAT_NAME)):
        file.unlink(missing_ok=True)
    for inner in (one for pattern in _DISK_FOLDERS for one in [*folder.glob(pattern)]):
        with suppress(OSError):  # folders that are not empty are kept
            inner.rmdir()
    sync_directory(folder)


def _node_folders(shape: ClusterOptions, origin: RestoreSource | None) -> Iterator[str]:
    """Yield the folder names of the new members and disks. Skips the names of a restored cluster's old disks."""
    taken = {disk.node for disk in origin.restored.disks} if origin and not origin.restored.run else set()
    yield from (f"meta-{n}" for n in range(1, shape.members + 1))
    yield from islice((name for n in count(1) if (name := f"chunk-{n}") not in taken), shape.chunkds)


def _build_config(directory: Path, shape: ClusterOptions, origin: RestoreSource | None) -> Config:
    old_disks = 0 if origin is None else len(origin.restored.disks)
    if origin is not None and origin.is_recovery and origin.cluster_key is not None:
        cluster_id = make_successor_id(
            origin.restored.snapshot.cluster_id, identity.read_cluster_keys(origin.cluster_key)
        )
    else:
        cluster_id = secrets.token_hex(16)
    names = list(_node_folders(shape, origin))
    members, chunkds = names[: shape.members], names[shape.members :]
    if shape.transport == "unix":
        folder = socket_folder(directory, cluster_id)
        listens = {name: f"unix:{folder}/{name}.sock" for name in names}
    else:
        host = shape.address or "127.0.0.1"
        ports = free_node_ports(host, len(names)) if shape.address else free_loopback_ports(len(names))
        listens = {name: str(TcpAddress(host, port)) for name, port in zip(names, ports, strict=True)}
    # A loopback public URL refers to this host's object port. That port then serves TLS, and no other port opens.
    loopback = shape.public.loopback if shape.public else ""
    listen = loopback if loopback and shape.listen == ClusterOptions.listen else shape.listen
    sizes = [file_system_size_bytes(directory / folder) for folder in shape.disks or chunkds]
    weights = shape.weights or [placement_weight_for_size(size, [(FIRST_WEIGHT, sizes[0])]) for size in sizes]
    return Config(
        format=FORMAT,
        cluster_id=cluster_id,
        founding_level=LEVEL if origin is None else 1,  # a restore takes the level from the backup
        copies=shape.copies or (_COPIES if shape.address else max(1, min(_COPIES, shape.chunkds + old_disks))),
        member=tuple(
            MemberConfig(
                name=name,
                slot=slot,
                incarnation=secrets.token_hex(16),
                listen=listens[name],
                directory=_relative_if_inside(directory, member_folder(shape.member_dir, name, slot - 1), shape),
            )
            for slot, name in enumerate(members, 1)
        ),
        chunkd=tuple(  # one zone per daemon on a single host, so that replicas go to different daemons
            ChunkdConfig(
                name=name,
                disk_id=secrets.token_hex(16),
                listen=listens[name],
                directory=shape.disks[number - 1] if shape.disks else name,
                zone=shape.address or name.replace("chunk-", "zone-"),
                weight=weights[number - 1],
            )
            for number, name in enumerate(chunkds, 1)
        ),
        api=tuple(
            ApiConfig(
                name=f"api-{n}",
                object_listen=format_listen_address(listen, shape.port),
                operator_listen=format_listen_address(shape.admin_listen, shape.admin_port),
                insecure_listen=shape.insecure_listen,
                tls_cert=f"{Identity().tls}/{CERTIFICATE}" if loopback else "",
                tls_key=f"{Identity().tls}/{KEY}" if loopback else "",
            )
            for n in range(1, shape.apis + 1)
        ),
        steward=(StewardConfig(name=STEWARD_NAME),),
        s3=S3Config()
        if shape.public is None
        else S3Config(public_url=shape.public.url, public_listen=loopback or wildcard_address(shape.address)),
        base=str(directory),
    )


def _relative_if_inside(directory: Path, member: str, shape: ClusterOptions) -> str:
    """Return a member's folder by its name alone if it is in the cluster folder, which can then be moved."""
    return Path(member).name if Path(member).parent == directory and not shape.is_server else member


def _with_restored_settings(config: Config, shape: ClusterOptions, origin: RestoreSource | None) -> Config:
    """Return `config` with the settings of the cluster being restored. The new cluster's options take precedence."""
    if origin is None or origin.setup is None:
        return config
    old, change = origin.secrets.apply_to_config(origin.setup.config), msgspec.structs.replace
    settings = {name: getattr(old, name) for name in (*SHARED_SETTINGS, "takeover")}
    if not shape.address and shape.chunkds + len(origin.restored.disks) < old.copies:
        settings["copies"] = config.copies
    if shape.public is not None:
        settings["s3"] = change(old.s3, public_url=config.s3.public_url, public_listen=config.s3.public_listen)
    elif old.s3.public_listen and not is_this_host(old.s3.public_listen):
        settings["s3"] = change(old.s3, public_listen=wildcard_address(shape.address))
    return change(config, **settings)


def _restore_host_files(config: Config, shape: ClusterOptions, origin: RestoreSource) -> None:
    """Restore the missing host files from the backup. Issues a new client-facing certificate if the old one is lost."""
    for name, content in origin.secrets.files.items():
        if is_inside_cluster_folder(name) and not Path(config.base, name).exists():
            write_setup_file(Path(config.base), name, content, config.master_key)
    tls = config.path(config.identity.tls)
    if (
        config.s3.public_listen
        and shape.public is None
        and (has_own_client_facing_ca(tls) or not (tls / CERTIFICATE).exists())
    ):
        install_or_issue_certificate(
            tls, PublicAccess(config.s3.public_url or "https://localhost"), filter(None, [shape.address])
        )


def master_key_for_new_host(shape: ClusterOptions, old_key_file: Path | None) -> MasterKey | None:
    """Return the supplied master key, or else the key that wraps the `cluster.key` from which the host is restored."""
    key = supplied_master_key(accepts_minio=shape.is_server) or (master_key_for(old_key_file) if old_key_file else None)
    return None if key == scratch_key() else key


def socket_folder(directory: Path, cluster_id: str) -> str:
    """Return the folder for the cluster's Unix sockets.

    It is normally `run`, relative to the configuration, so that the cluster folder can be moved. If that path is too
    long for a socket, a short temporary path that is unique to this cluster is used. The supervisor of a work folder
    always uses `run`.
    """
    own = directory / RUN_NAME
    if is_work_folder(directory) or len(str(own).encode()) + _SOCKET_NAME_BYTES <= UNIX_PATH_BYTES_MAX:
        return RUN_NAME
    return str(Path(tempfile.gettempdir(), f"trilith-{os.getuid()}-{cluster_id[:12]}"))


def ensure_private_folder(folder: Path) -> None:
    """Create a folder, or change its mode, so that only this user can enter it.

    Raises Refused (UnsafeFolder) if the path is not a directory that this user owns.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    info = folder.lstat()
    if not stat.S_ISDIR(info.st_mode) or info.st_uid != os.getuid():
        raise Refused("UnsafeFolder", f"{folder} is not a directory that the current user owns")
    if stat.S_IMODE(info.st_mode) != 0o700:
        folder.chmod(0o700)


def _create_keys(config: Config, shape: ClusterOptions, origin: RestoreSource | None) -> None:
    credentials, cluster_key = config.path(config.identity.credentials), config.path(config.identity.cluster_key)
    if origin is not None and origin.credentials is not None:
        identity.import_credentials(origin.credentials, credentials)
    if origin is not None and origin.cluster_key is not None:
        identity.import_cluster_key(origin.cluster_key, cluster_key)
    if origin is not None:
        _restore_host_files(config, shape, origin)
    if shape.root_key is not None:
        identity.write_credentials(credentials, shape.root_key)
    if shape.public is not None:
        install_or_issue_certificate(config.path(config.identity.tls), shape.public, filter(None, [shape.address]))
    if not credentials.exists():
        identity.make_root_key_file(credentials)
    if not cluster_key.exists():
        identity.make_cluster_key(cluster_key)
    if shape.transport == "tcp":
        folder = config.path(config.identity.tls)
        identity.make_ca(folder, config.cluster_id)
        for node in config.nodes:
            identity.make_node_certificate(folder, node.name, role_of(node))


def _prepare_node_folders(draft: Path, config: Config, origin: RestoreSource | None, *, forks: bool) -> None:
    """Run each member and chunk daemon with `--prepare` to initialize its folder, several in parallel.

    Raises Refused (PrepareFailed) if one of them fails.
    """
    nodes = [node for node in config.nodes if isinstance(node, MemberConfig | ChunkdConfig)]
    tie = make_parent_death_hook()
    for batch in batched(nodes, max(1, min(available_cores_rounded_up(), memory_bytes() // (128 * MIB))), strict=False):
        with ExitStack() as stack:
            started = []
            for node in batch:
                command = role_command(role_of(node), draft, node.name, "--prepare")
                if origin is not None and isinstance(node, MemberConfig):
                    command += ["--snapshot", str(origin.snapshot.resolve())]
                process = subprocess.Popen(  # noqa: S603 - runs Trilith's own modules
                    command,
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.STDOUT,
                    # `tie`, which makes the child exit with its parent, only calls prctl, so it is safe as a
                    # preexec_fn.
                    preexec_fn=make_in_fork_node_runner(command) if forks else tie,  # noqa: PLW1509
                )
                started.append((node.name, stack.enter_context(process)))
            for name, process in started:
                output, _ = process.communicate()
                if process.returncode != 0:
                    raise Refused("PrepareFailed", f"{name} could not be prepared: {reason_in_last_log_line(output)}")
