"""Saves a snapshot of the metadata with a progress bar, for `trilith check` and `trilith backup add`."""

from pathlib import Path

from api.cli.output import say
from api.client.progress import Meter, shown
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.identity import operator_identity
from cluster.log import quiet
from metaraft.backup.backup_file import Manifest
from metaraft.backup.save import Watcher, save


def save_snapshot(config: Config, file: Path, progress: Meter, *, replace: bool, records: bool = False) -> Manifest:
    """Save the metadata of the running cluster to a file. Raises as `metaraft.backup.save.save`."""
    quiet()
    return save(config, operator_identity(config), file, replace=replace, watcher=_Progress(progress), records=records)


class _Progress(Watcher):
    def __init__(self, meter: Meter) -> None:
        self._meter = meter

    def step(self, what: str, total: int | None) -> None:
        self._meter.start(what, total)

    def moved(self, count: int) -> None:
        self._meter.add(count)

    def passed_over(self, member: str, error: TrilithError) -> None:
        say(f"no snapshot from {member}: {error.code}: {shown(error.message)}")
