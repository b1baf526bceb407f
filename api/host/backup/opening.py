"""Opens a backup destination by its name: a folder, `target:NAME[/PREFIX]`, or `https://HOST/BUCKET[/PREFIX]`."""

import dataclasses
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from msgspec.structs import replace

from api.client.progress import ProgressMeter
from api.client.s3 import s3_path
from api.core.events import senders
from api.core.events.registry import read_targets
from api.core.events.targets import decrypt_target_destination
from api.host.backup.connection import connect
from api.host.backup.destination import Destination
from api.host.backup.passwords import NO_SECRETS, BackupSecrets, locked_backup_error, unlock_destination
from api.host.backup.stores import BackupStore, BucketStore, FolderStore
from api.steward.replication.client import TargetClient
from cluster.config import Config
from cluster.disk import DISK_FULL_ERRNOS, lock_file
from cluster.errors import Refused
from cluster.host_files import BACKUP_FOLDER
from cluster.identity import read_cluster_keys
from cluster.local.sudo import as_invoking_user, readable_input_path, require_owner_can_access
from cluster.outside_proxy import apply_outbound_config
from cluster.sealing import ClusterKeys, Sealer
from metaraft.protocol.targets import Target
from metaraft.snapshot.snapshot_file import choose_temporary_folder
from trilith._client.settings import require_endpoint, settings_with_environment_keys

TARGET_PREFIX = "target:"

_SCRATCH_PREFIX = ".trilith-scratch-"


def is_bucket_destination(text: str) -> bool:
    return text.startswith(TARGET_PREFIX) or "://" in text


def is_full_backup_destination(text: str) -> bool:
    """Return whether `text` specifies a destination of full backups, rather than a metadata backup file."""
    return is_bucket_destination(text) or os.path.isdir(text)


def backup_root_folder(text: str) -> Path:
    return Path(canonical_destination(text), BACKUP_FOLDER)


def canonical_destination(text: str) -> str:
    """Return the normalized name under which the cluster records a backup destination.

    Raises Refused (BadDestination, BadEndpoint) if `text` is not a valid destination.
    """
    if not text or not text.isprintable():
        raise Refused("BadDestination", "the name of the destination is empty, or has unprintable characters")
    if not is_bucket_destination(text):
        return os.path.abspath(text).removesuffix(f"/{BACKUP_FOLDER}") or "/"
    text = text.rstrip("/").removeprefix("s3+")  # `trilith target` writes URLs with this prefix
    parts = text.split("/")
    is_url = not text.startswith(TARGET_PREFIX)
    names = parts[3:] if is_url else [parts[0].removeprefix(TARGET_PREFIX), *parts[1:]]
    is_bad_url = is_url and (parts[0] not in ("http:", "https:") or {*text} & {*"@?#"})
    # The message omits the text, which may contain a password.
    if is_bad_url or not names or {*names} & {"", ".", ".."}:
        raise Refused(
            "BadDestination",
            "the backup destination must have the form FOLDER, target:NAME[/PREFIX] or https://HOST/BUCKET[/PREFIX]",
        )
    if is_url:
        require_endpoint("/".join(parts[:3]))
    return text.removesuffix(f"/{BACKUP_FOLDER}") if len(names) > 1 else text


@contextmanager
def open_destination(
    text: str,
    parent: Path,
    config: Config | None = None,
    secrets: BackupSecrets = NO_SECRETS,
    progress: ProgressMeter | None = None,
) -> Iterator[Destination]:
    """Open a backup destination, with the cluster keys of `config` and those that `secrets` give.

    The cluster must be running only if the destination is a target. The scratch folder is created in `parent`. Raises
    Refused (BadDestination, NoSuchTarget, NoClusterKey, NoKeys) if the destination is invalid or a key is missing. The
    errors of the store propagate.
    """
    name = canonical_destination(text)
    own_file = None if config is None else config.path(config.identity.cluster_key)
    keys = [read_cluster_keys(file) for file in (own_file, readable_input_path(secrets.key_file)) if file is not None]
    with ExitStack() as stack:
        store: BackupStore = FolderStore(backup_root_folder(name))
        if is_bucket_destination(name):
            store = stack.enter_context(closing(_open_bucket_store(name, config, keys)))
        else:
            require_owner_can_access(backup_root_folder(name))
        scratch = stack.enter_context(scratch_folder(parent))
        destination = Destination(name, store, scratch, *keys, progress=progress or ProgressMeter(None))
        unlock_destination(destination, secrets)
        if destination.is_encrypted and not destination.keys:
            raise locked_backup_error(name, secrets, "which is encrypted")
        yield destination


def _open_bucket_store(name: str, config: Config | None, keys: list[ClusterKeys]) -> BucketStore:
    if config is not None:
        apply_outbound_config(config.outbound)
    if name.startswith(TARGET_PREFIX):
        if config is None:
            advice = (
                "without a cluster, specify https://HOST/BUCKET[/PREFIX], and set AWS_ACCESS_KEY_ID and "
                "AWS_SECRET_ACCESS_KEY"
            )
            raise Refused("NoSuchTarget", f"{name} can only be looked up in a running cluster; {advice}")
        target_name, *prefix = name.removeprefix(TARGET_PREFIX).split("/")
        with connect(replace(config, chunkd=())) as cluster:
            targets = {one.name: one for one in cluster.call(read_targets, cluster.admin.meta) if one.kind == "s3"}
        if (target := targets.get(target_name)) is None:
            raise Refused("NoSuchTarget", f"there is no S3 target {target_name!r}; `trilith target add` adds one")
        login = decrypt_target_destination(target, Sealer(*keys[0].all))
    else:
        url = urlsplit(name)
        _, bucket, *prefix = url.path.split("/")
        target, login = _target_from_environment(f"{url.scheme}://{url.netloc}", bucket)
    key_prefix = "/".join([*prefix, BACKUP_FOLDER])
    return BucketStore(partial(TargetClient, target, login), target.bucket, key_prefix, target.bytes_per_s)


def _target_from_environment(endpoint: str, bucket: str) -> tuple[Target, senders.Destination]:
    """Build a target for a bucket URL from the credentials, CA certificates and region in the AWS environment
    variables.

    If the store reports another region, that region is used.
    """
    with as_invoking_user():
        access = settings_with_environment_keys(endpoint, "a backup at a URL")
        ca = Path(access.ca_file).read_text("ascii", "ignore") if access.ca_file else ""
    login = senders.Destination(endpoint, access.access_key, access.secret_key, ca, session_token=access.session_token)
    region = os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION", "")
    target = Target("", "s3", endpoint, bucket=bucket, region=region)
    try:
        with TargetClient(target, login) as client:
            client.call_for_headers("GET", s3_path(bucket), query={"list-type": "2", "max-keys": "1"})
    except Refused as error:  # any other cause of the refusal is reported by the next request
        target = replace(target, region=(error.detail or {}).get("region", region))
        # A virtual-hosted URL: https://BUCKET.HOST/BUCKET.
        if (bare := endpoint.replace(f"://{bucket}.", "://", 1)) != endpoint:
            return replace(target, virtual_host=True), dataclasses.replace(login, url=bare)
    return target, login


def scratch_parent_folder(config: Config | None) -> Path:
    """Return the folder in which a command creates its temporary files."""
    return (
        Path(tempfile.gettempdir()) if config is None else choose_temporary_folder(Path(config.home), Path(config.base))
    )


def remove_abandoned_scratch_folders(parent: Path) -> None:
    """Delete the scratch folders that killed commands have left, because each may contain a copy of the metadata."""
    for lock in parent.glob(f"{_SCRATCH_PREFIX}*/lock"):
        with suppress(OSError):  # skip a folder that is in use or belongs to another user
            if lock.parent.lstat().st_uid == os.getuid():
                os.close(lock_file(lock))
                shutil.rmtree(lock.parent)


@contextmanager
def scratch_folder(parent: Path) -> Iterator[Path]:
    """Create a temporary folder for the duration of the context. If this process is killed, the next call removes
    it."""
    remove_abandoned_scratch_folders(parent)
    with tempfile.TemporaryDirectory(prefix=_SCRATCH_PREFIX, dir=parent, ignore_cleanup_errors=True) as name:
        descriptor = lock_file(Path(name, "new"))
        try:
            Path(name, "new").rename(Path(name, "lock"))
            yield Path(name)
        except OSError as error:
            if error.errno not in DISK_FULL_ERRNOS or error.filename:
                raise
            # Add the path, which the error of a failed write lacks.
            raise OSError(error.errno, error.strerror, name) from error
        finally:
            os.close(descriptor)
