"""Collects everything that a takeover reads from MinIO's drives before it writes anything."""

from typing import Any, NamedTuple

from api.migration.minio.drives.layout import Layout
from api.migration.minio.drives.listed import ListingCache
from api.migration.minio.drives.survey import DriveScanResult, scan_minio_drives
from api.migration.minio.drives.volume import Volume
from api.operator.minio.config.guards import find_unsupported_protections, requested_parity
from api.operator.minio.config.settings import settings_from_variables
from api.operator.minio.config.targets import TargetFields, targets_from_variables
from api.operator.minio.config.variables import MinioVariables
from cluster.errors import TrilithError


class MinioDataAndSettings(NamedTuple):
    """What was read from MinIO's drives before Trilith takes over their data.

    `stored` contains the settings made with `mc admin config`, as variables. `settings` and `targets` are derived from
    `stored` and from MinIO's environment variables. `parity` is the parity of MinIO's storage class, or of most
    of its data if that is higher.
    """

    layout: Layout
    survey: DriveScanResult
    settings: dict[str, Any]
    targets: dict[str, TargetFields]
    stored: dict[str, str]
    parity: int


def read_minio_data_and_settings(volume: Volume, listings: ListingCache | None = None) -> MinioDataAndSettings:
    """Scan the objects on MinIO's drives, and read MinIO's configuration. Raises the errors of `scan_minio_drives`, and
    Refused (BadConfig) if a setting has an invalid value."""
    found, stored = scan_minio_drives(volume, listings=listings), {}
    try:
        stored = volume.read_config()
    except TrilithError as error:
        found.losses.add("the settings of `mc admin config`", error.message)
    variables = MinioVariables({**stored, **volume.variables})
    settings, targets = settings_from_variables(variables), targets_from_variables(variables)
    for name, reason in find_unsupported_protections(variables).items():
        found.losses.add(f"the setting {name} of `mc admin config`", reason)
        stored.pop(name, None)
    for name, reason in found.widened.items():
        found.losses.add(f"the exact limits of {name}", f"it may allow more here: {reason}")
    parity = max(requested_parity(variables), found.dominant_coding[1])
    if unused := [name for name in variables.unused_variable_names if name in stored]:
        found.notes.append(f"these settings of `mc admin config` are not used: {', '.join(unused)}")
    return MinioDataAndSettings(volume.layout, found, settings, targets, stored, parity)
