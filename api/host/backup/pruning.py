"""Finds the runs that a new backup would delete although the destination has kept them so far."""

from api.host.backup.connection import connect
from api.host.backup.opening import canonical_destination, open_destination, scratch_parent_folder
from api.host.backup.passwords import NO_SECRETS, BackupSecrets
from api.operator.admin.backup_schedules import describe_pruning, lowers_kept_runs
from cluster.config import Config
from metaraft.backup.runs import find_backup_record


def describe_unexpected_pruning(
    config: Config, text: str, keep: int, *, sets_schedule: bool, secrets: BackupSecrets = NO_SECRETS
) -> str:
    """Describe the runs that a backup with `keep` would delete, if the user must confirm that. Otherwise return "".

    The errors of the metadata client and of `open_destination` propagate.
    """
    if not keep:
        return ""
    name = canonical_destination(text)
    with connect(config, for_backup=True) as cluster:
        schedule = cluster.call(find_backup_record, cluster.admin.meta, name).schedule
    if not lowers_kept_runs(schedule, keep, sets_schedule=sets_schedule):
        return ""
    with open_destination(name, scratch_parent_folder(config), config, secrets) as destination:
        runs = sum(run.metadata.cluster_id == config.cluster_id for run in destination.list_runs({}))
    return describe_pruning(name, runs, schedule, keep)
