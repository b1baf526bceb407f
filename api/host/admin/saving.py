"""Saves a snapshot of the metadata with a progress bar, for `trilith check` and `trilith backup add`."""

from functools import partial
from pathlib import Path

from api.client.progress import Meter, shown
from api.client.terminal import say
from cluster.config import Config
from cluster.errors import Refused, TrilithError
from cluster.identity import operator_identity
from cluster.local.sudo import as_caller, deliver, is_output_of_root
from cluster.log import quiet
from metaraft.backup.backup_file import Manifest
from metaraft.backup.save import Watcher, save


def save_snapshot(config: Config, file: Path, progress: Meter, *, replace: bool, records: bool = False) -> Manifest:
    """Save the metadata of the running cluster to a file.

    Raises Refused (FileExists) if the file exists and `replace` is not set, and Unavailable if no member sends a
    snapshot.
    """
    quiet()
    save_to = partial(
        save, config, operator_identity(config), replace=replace, watcher=_Progress(progress), records=records
    )
    if not is_output_of_root(file.parent):
        return save_to(file)
    from api.host.backup.opening import scratch_folder, scratch_parent  # imported late, because it is slow to import

    def export() -> None:
        with draft.open("rb") as content:
            deliver(content, file)

    with as_caller():
        file.parent.stat()
        if file.exists() and not replace:
            raise Refused("FileExists", f"{file} exists; --force replaces it")
    with scratch_folder(scratch_parent(config)) as scratch:
        draft = scratch / "metadata"
        return save_to(draft, export=(file, export))


class _Progress(Watcher):
    def __init__(self, meter: Meter) -> None:
        self._meter = meter

    def step(self, what: str, total: int | None) -> None:
        self._meter.start(what, total)

    def moved(self, count: int) -> None:
        self._meter.add(count)

    def passed_over(self, member: str, error: TrilithError) -> None:
        say(f"no snapshot from {member}: {error.code}: {shown(error.message)}")
