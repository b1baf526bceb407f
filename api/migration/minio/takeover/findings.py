"""Collects everything that a takeover reads from MinIO's drives before it writes anything."""

from typing import Any, NamedTuple

from api.migration.minio.drives.listed import Listings
from api.migration.minio.drives.survey import Survey, survey
from api.migration.minio.drives.volume import Volume
from api.operator.minio.config.guards import unobeyed
from api.operator.minio.config.settings import given_settings
from api.operator.minio.config.targets import Target, given_targets
from api.operator.minio.config.variables import Variables
from cluster.errors import TrilithError


class Findings(NamedTuple):
    """What a takeover has found on MinIO's drives.

    `stored` contains the settings made with `mc admin config`, as variables. `settings` and `targets` are derived from
    `stored` and from MinIO's environment variables.
    """

    survey: Survey
    settings: dict[str, Any]
    targets: dict[str, Target]
    stored: dict[str, str]


def examine(volume: Volume, listings: Listings | None = None) -> Findings:
    """Survey MinIO's drives and read its configuration. Raises the errors of `survey`, and Refused (BadConfig) if a
    setting has an invalid value."""
    found, stored = survey(volume, listings=listings), {}
    try:
        stored = volume.config()
    except TrilithError as error:
        found.losses.add("the settings of `mc admin config`", error.message)
    variables = Variables({**stored, **volume.variables})
    settings, targets = given_settings(variables), given_targets(variables)
    for name, reason in unobeyed(variables).items():
        found.losses.add(f"the setting {name} of `mc admin config`", reason)
        stored.pop(name, None)
    if unused := [name for name in variables.unused if name in stored]:
        found.notes.append(f"these settings of `mc admin config` are not used: {', '.join(unused)}")
    return Findings(found, settings, targets, stored)
