"""Tells the operator which full backups contain the chunks that a check found to be lost."""

import shlex
from collections.abc import Iterator

from api.host.backup.catalog import ChunkCatalog
from api.host.backup.opening import open_destination, scratch_parent_folder
from api.host.session import run_with_admin
from api.operator.admin.check.comparison import Report
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.text import plural
from metaraft.protocol.queries.backups import ListBackups


def describe_backups_with_lost_chunks(config: Config, report: Report) -> Iterator[str]:
    """Yield one line for each recorded backup destination, saying how many of the lost chunks its index lists."""
    lost = sorted({bytes.fromhex(fault.chunk_id) for fault in report.faults if fault.lost})
    found = run_with_admin(config, lambda admin: admin.meta.read(ListBackups()), quiet=True)
    for name, run in found.full_backups:
        command = shlex.join(("trilith", "backup", "check", "--repair", "--from", name, "--dir", config.home))
        try:
            with open_destination(name, scratch_parent_folder(config), config) as destination:
                if not destination.list_runs({}):
                    destination.choose_backup_run(None)  # raises the error that explains why there is no backup run
                count = sum(1 for _ in ChunkCatalog(destination).select_chunks(lost).entries)
        except (TrilithError, OSError) as error:
            yield (
                f"the backup in {name} cannot be read here ({error}); on {run.host}, "
                f"run `{command}` to restore the lost chunks that it contains"
            )
        else:
            remedy = f"; `{command}` brings them back" * bool(count)
            yield f"the backup in {name} has {count or 'none'} of {plural(len(lost), 'lost chunk')}{remedy}"
