"""Finishes a promotion while the server's processes are stopped. Each step can be repeated. All functions block."""

import shutil
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from msgspec.structs import replace

from api.core.data.coding.bucket_schemes import SCHEME_CHOSEN_SETTING, parse_storage_scheme, tolerated_disk_losses
from api.host.folders.folder_set import FolderSet
from api.operator.standby.replica import Progress, ReplicaFiles
from cluster.config import FILE_NAME, Config, dump, load
from cluster.disk import write_file
from cluster.errors import Corrupt, Unavailable
from cluster.host_files import CHOICES_FILE
from cluster.identity import write_cluster_keys
from cluster.local.lost_changes import begin_lost_changes
from cluster.local.public import add_certificate_names, has_own_client_facing_ca
from cluster.local.server_layout import default_redundancy
from cluster.local.settings import SHARED_SETTINGS
from cluster.local.setup import is_inside_cluster_folder, write_setup_file
from cluster.local.standby import StandbyRecord, write_standby_record
from cluster.ports import own_ipv4_addresses, wildcard_address
from metaraft.backup.promotion import promote_database
from metaraft.protocol.classes import writable_disks
from metaraft.protocol.model import Bucket, Disk, Scheme
from metaraft.rows.schema import Reader, bucket_setting_key


def finish_promotion(folders: FolderSet, record: StandbyRecord) -> None:
    """Give the server the primary's keys, settings and database. Raises Corrupt if those are damaged, and OSError."""
    config = load(folders.base / FILE_NAME)
    files = ReplicaFiles(config)
    progress = files.read_progress()
    config = adopt_primary_setup(config, files, progress)
    begin_lost_changes(config, progress.unapplied)
    promote_replica(files.current, config, progress.disks)
    for stage in ("promoting", "promoted"):  # the keys must be on the drives before the stage says so
        write_standby_record(folders.base, replace(record, stage=stage))
        if cause := folders.refresh(trusts_base=True):
            raise Unavailable("NotStored", f"the promotion cannot be stored: {cause}")
    shutil.rmtree(files.folder, ignore_errors=True)


def adopt_primary_setup(config: Config, files: ReplicaFiles, progress: Progress) -> Config:
    """Write the primary's keys and settings to the folder of `config`, and return the new configuration.

    The server keeps its default redundancy and its reserves of space. It also keeps its certificate and its webhook for
    alerts, if it has them. A public URL that leads to a host of the primary is dropped.
    """
    keys, host = files.open_setups(progress.setups)
    write_cluster_keys(key_file := config.path(config.identity.cluster_key), keys)
    if (secrets := host.decrypt_secrets(key_file)) is None:
        raise Corrupt("BadSeal", "the primary's root key cannot be decrypted")
    has_own_tls = bool(config.s3.public_listen or config.api[0].tls_cert)
    for name, content in secrets.files.items():
        if is_inside_cluster_folder(name) and name != CHOICES_FILE and not (has_own_tls and name.startswith("tls/")):
            write_setup_file(Path(config.base), name, content, config.master_key)
    old = secrets.apply_to_config(host.config)
    listen = config.s3.public_listen if has_own_tls else old.s3.public_listen and wildcard_address("")
    if listen and has_own_client_facing_ca(tls := config.path(config.identity.tls)):
        add_certificate_names(tls, own_ipv4_addresses())
    old_hosts = {host.host, *(urlsplit(one.listen.replace(":", "://", 1)).hostname for one in old.member)}
    reserves = {name: getattr(config.limits, name) for name in ("free_bytes_min", "free_percent_min", "map_bytes")}
    settings = {name: getattr(old, name) for name in SHARED_SETTINGS if name not in ("copies", "coded")} | {
        "s3": replace(
            old.s3,
            public_listen=listen,
            public_url=config.s3.public_url
            or ("" if urlsplit(old.s3.public_url).hostname in old_hosts else old.s3.public_url),
            public_operator=old.s3.public_operator and bool(listen),
        ),
        "limits": replace(old.limits, **reserves),
        "alerts": config.alerts if config.alerts.webhook else old.alerts,
    }
    write_file(
        file := Path(config.base, FILE_NAME), dump(replace(config, **settings), config.master_key).encode(), 0o600
    )
    return load(file)


def promote_replica(database: Path, config: Config, disks: Sequence[Disk]) -> None:
    count = len(writable_disks(disks, 0))
    default = parse_storage_scheme(str(default_redundancy(config, count)))
    promote_database(database, config, disks, partial(_fit_scheme, default, count))


def _fit_scheme(default: Scheme, disks: int, rows: Reader, scheme: Scheme, bucket: Bucket | None) -> Scheme:
    """Return the server's default for a scheme that needs more disks, or that is weaker although nobody has chosen
    it."""
    chosen = (
        b"" if bucket is None else rows.get(bucket_setting_key(bucket.space, bucket.bucket_id, SCHEME_CHOSEN_SETTING))
    )
    is_weaker = chosen is None and tolerated_disk_losses(scheme) < tolerated_disk_losses(default)
    return default if scheme.disks > disks or is_weaker else scheme
