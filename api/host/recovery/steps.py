"""Carries out a recovery. Blocking. The old cluster's processes on this host must have ended.

The folder `recovering` has all that the steps need: the rebuilt metadata, the key files and the plan. Before the plan
is stored, nothing else has changed. From then on each step can be repeated:

1. Set the old files aside.
2. Create the new cluster from the metadata, as a restore does.
3. Adopt the disks.
"""

import shutil
from pathlib import Path

import msgspec
from msgspec.structs import replace

from api.host.recovery.losses import LOSSES_FILE
from api.host.recovery.surviving_files import set_files_aside
from chunkd.adopt import Adopted, adopt
from chunkd.store.layout import read_format
from cluster import identity
from cluster.config import FILE_NAME, ChunkdConfig, Config, Identity, TcpAddress, address, load, role_of
from cluster.disk import Disk, sync_directory, write_file
from cluster.errors import UNDECODABLE, Corrupt, suppress_refused
from cluster.local.create import Origin, Shape, create, socket_folder
from cluster.local.hosts import is_this_host
from cluster.local.restored import (
    JOINING_FILE,
    MADE_FILE,
    PLAN_FILE,
    RECOVERING,
    Restored,
    place_disk,
    read_restored,
    write_disk,
)
from cluster.local.sections import Document, edit_config
from cluster.local.setup import Setup, unpack_setup
from cluster.ports import join_listen, parse_listen
from metaraft.backup.backup_file import read_setup

METADATA_FILE = "metadata"

_USUAL = Identity()


class Recovery(msgspec.Struct, frozen=True):
    """A confirmed plan. `members` are the folders of old members, and `aside` gets the other old files. `advice` says
    what the operator does next. The cluster `is_whole` if it has all its disks and can read all objects. It
    `has_all_objects` if only disks are missing."""

    facts: Restored
    shape: Shape
    disks: tuple[str, ...]
    unused_disks: tuple[str, ...]
    members: tuple[str, ...]
    aside: str
    advice: tuple[str, ...]
    is_whole: bool
    is_set_aside: bool = False
    has_all_objects: bool = False


def stored_plan(folder: Path, name: str = PLAN_FILE) -> Recovery | None:
    """The plan of an interrupted recovery. With `MADE_FILE`, that of one which lacks only the start. Raises Corrupt
    (BadState)."""
    file = folder / RECOVERING / name
    try:
        return msgspec.json.decode(file.read_bytes(), type=Recovery)
    except FileNotFoundError:
        return None
    except UNDECODABLE as error:
        raise Corrupt("BadState", f"{file} cannot be read: {error}; delete it, and run this again") from error


def begin(folder: Path, plan: Recovery, cluster_key: Path | None, credentials: Path | None) -> None:
    """Store the key files and the plan beside the metadata."""
    work = folder / RECOVERING
    if cluster_key is not None:
        identity.import_cluster_key(cluster_key, work / _USUAL.cluster_key)
    if credentials is not None:
        identity.import_credentials(credentials, work / _USUAL.credentials)
    Disk().sync_filesystem(work)
    _store(folder, plan)


def carry_out(folder: Path, plan: Recovery) -> Config:
    """Take the remaining steps. Raises as `create` and `adopt_disk`."""
    work = folder / RECOVERING
    if not plan.is_set_aside:
        (folder / JOINING_FILE).unlink(missing_ok=True)
        set_files_aside(folder, Path(plan.aside), map(Path, plan.members))
        _store(folder, replace(plan, is_set_aside=True))
    setup = unpack_setup(read_setup(work / METADATA_FILE))
    if not (folder / FILE_NAME).exists():
        shutil.rmtree(folder / _USUAL.tls, ignore_errors=True)  # the CA of an interrupted attempt has another id
        key, root = (
            work / name if (work / name).exists() else None for name in (_USUAL.cluster_key, _USUAL.credentials)
        )
        create(folder, plan.shape, Origin(work / METADATA_FILE, plan.facts, key, root, setup))
    if setup is not None:
        _use_own_certificate(folder, setup)
    for disk in plan.disks:
        with suppress_refused("NoDisk"):  # it has failed meanwhile, and the status shows it as missing
            adopt_disk(load(folder / FILE_NAME), Path(disk))
    if (work / LOSSES_FILE).exists():
        Path(plan.aside).mkdir(mode=0o700, exist_ok=True)
        (work / LOSSES_FILE).rename(Path(plan.aside, LOSSES_FILE))
        sync_directory(Path(plan.aside))
    (work / PLAN_FILE).rename(work / MADE_FILE)
    sync_directory(work)
    clear_work(folder, but=MADE_FILE)
    return load(folder / FILE_NAME)


def clear_work(folder: Path, but: str = "") -> None:
    """Empty the work folder."""
    for path in (folder / RECOVERING).iterdir():
        if path.name != but:
            (shutil.rmtree if path.is_dir() else Path.unlink)(path)


def adopt_disk(config: Config, folder: Path, name: str | None = None) -> tuple[ChunkdConfig, Adopted]:
    """Give a disk to a restored cluster that does not run, and write the section of its daemon. Can be repeated. Raises
    as `place_disk` and `adopt`."""
    base = Path(config.base)
    disk = read_restored(base).disk(read_format(folder).disk_id, config)
    node = place_disk(config, disk, folder, name, socket_folder(base, config.cluster_id))
    if isinstance(address(node.listen, config.base), TcpAddress):
        identity.make_node_certificate(config.path(config.identity.tls), node.name, role_of(node))
    done = adopt(folder, config.cluster_id)
    write_disk(config.base, node)
    return node, done


def _store(folder: Path, plan: Recovery) -> None:
    write_file(folder / RECOVERING / PLAN_FILE, msgspec.json.encode(plan), 0o600)


def _use_own_certificate(folder: Path, setup: Setup) -> None:
    """Serve HTTPS as before, if the API processes had `tls_cert` and the files are here."""
    old = next((one for one in setup.config.api if one.name in setup.nodes and one.tls_cert), None)
    if old is None or not all((folder / name).exists() for name in (old.tls_cert, old.tls_key)):
        return

    def change(document: Document) -> None:
        for section in document["api"]:
            section.update(tls_cert=old.tls_cert, tls_key=old.tls_key)
            for key in ("object_listen", "operator_listen"):
                if is_this_host(host := parse_listen(getattr(old, key))[0]):
                    section[key] = join_listen(host, parse_listen(section[key])[1])

    edit_config(str(folder), change)
