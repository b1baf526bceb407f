"""Saves a snapshot of the metadata with a progress bar, for `trilith check` and `trilith backup add`."""

from contextlib import suppress
from functools import partial
from pathlib import Path

from api.client.progress import ProgressMeter, escape_for_terminal
from api.client.terminal import print_message
from api.steward.backup_password import BackupPassword
from cluster.config import Config
from cluster.errors import Refused, TrilithError
from cluster.identity import operator_identity, read_cluster_keys
from cluster.local.sudo import as_invoking_user, needs_root_to_write, write_file_as_root
from cluster.log import log_only_errors
from metaraft.backup.backup_file import Manifest
from metaraft.backup.save import ProgressListener, save_backup
lazy from api.host.backup.opening import scratch_folder, scratch_parent_folder


def save_metadata_backup(
    config: Config, file: Path, progress: ProgressMeter, given: str, *, replace: bool
) -> tuple[Manifest, bool]:
    """Save a metadata backup file, and record it in the cluster. See `save_metadata_snapshot` for the errors.

    Returns its manifest, and whether it has the cluster keys, which needs a backup password. `given` is as in
    `BackupPassword.of_cluster`.
    """
    save, key_file = partial(save_metadata_snapshot, config, file, progress), config.path(config.identity.cluster_key)
    password = keys = None
    with suppress(Refused):  # a host that runs only a member has no keys
        password, keys = BackupPassword.of_cluster(config, given), read_cluster_keys(key_file)
    if password is None or keys is None:
        return save(replace=replace, records=True), False
    manifest = save(replace=replace, records=True, wrapped_keys=password.wrap(keys))
    if {*read_cluster_keys(key_file).all} <= {*keys.all}:
        return manifest, True
    return save_metadata_backup(config, file, progress, given, replace=True)  # the saved secrets may need the new key


def save_metadata_snapshot(
    config: Config,
    file: Path,
    progress: ProgressMeter,
    *,
    replace: bool,
    records: bool = False,
    wrapped_keys: bytes = b"",
) -> Manifest:
    """Save the metadata of the running cluster to a file.

    Raises Refused (FileExists) if the file exists and `replace` is not set, and Unavailable if no member sends a
    snapshot.
    """
    log_only_errors()
    save_to = partial(
        save_backup,
        config,
        operator_identity(config),
        replace=replace,
        watcher=_ProgressMeterListener(progress),
        records=records,
        wrapped_keys=wrapped_keys,
    )
    if not needs_root_to_write(file.parent):
        return save_to(file)

    def export() -> None:
        with draft.open("rb") as content:
            write_file_as_root(content, file)

    with as_invoking_user():
        file.parent.stat()
        if file.exists() and not replace:
            raise Refused("FileExists", f"{file} exists; --force replaces it")
    with scratch_folder(scratch_parent_folder(config)) as scratch:
        draft = scratch / "metadata"
        return save_to(draft, export=(file, export))


class _ProgressMeterListener(ProgressListener):
    def __init__(self, meter: ProgressMeter) -> None:
        self._meter = meter

    def begin_step(self, what: str, total: int | None) -> None:
        self._meter.start(what, total)

    def add_progress(self, count: int) -> None:
        self._meter.add(count)

    def report_skipped_member(self, member: str, error: TrilithError) -> None:
        print_message(f"no snapshot from {member}: {error.code}: {escape_for_terminal(error.message)}")
