"""The status section for encryption: the named keys (KMS keys), and whether the cluster key is stored apart from the
data."""

import os
import time
from pathlib import Path

import trio

from api.core.data.layout import HardwareLayout
from api.core.kms.problems import NamedKeyHealth, credentials_expiry_warning
from api.core.kms.registry import read_named_keys
from api.operator.schema import EncryptionFacts
from api.operator.status.report import SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from cluster.config import Config
from cluster.local.key_wrapping import is_plain, is_wrapping_pending, master_key_id, recipient_files
from cluster.local.setup import is_cluster_key_kept_outside
from cluster.master_key import WRAPPING_LEVEL
from cluster.text import plural
from cluster.volumes import volume_of_folder
from cluster.work_folder import is_work_folder
from metaraft.protocol.model import SpaceInfo

CREDENTIAL_EXPIRY_WARNING_S = 24 * 3600
"""The remaining lifetime of Vault credentials below which the cluster is reported as degraded."""

_SET_MASTER_KEY = "set a master key with TRILITH_MASTER_KEY_FILE"
_ALLOW_WRAPPING = "make its folder writable and restart, so that the master key wraps it"

_ENCRYPTION: tuple[MetricDefinition[EncryptionFacts], ...] = (
    ("trilith_kms_keys", "Named encryption keys.", lambda one: one.keys),
    ("trilith_kms_disabled_keys", "Named keys that are disabled.", lambda one: one.disabled),
    ("trilith_kms_unusable_keys", "Enabled keys that this process cannot use.", lambda one: len(one.problems)),
    ("trilith_kms_objects", "Versions and uploads that are encrypted with named keys.", lambda one: one.encrypted),
    (
        "trilith_kms_outdated_objects",
        "Versions and uploads that must be rewrapped after a key rotation.",
        lambda one: one.outdated,
    ),
    ("trilith_kms_unreadable_objects", "Versions and uploads whose key was removed.", lambda one: one.unreadable),
)


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Report the named encryption keys, and which of them this process cannot use."""
    found, file = await read_named_keys(survey.calls), survey.config.path(survey.config.identity.cluster_key)
    is_in_each_folder = is_work_folder(file.parent) and survey.config.is_server
    master_id, is_pending, is_outside, is_unwrapped = await trio.to_thread.run_sync(_read_key_protection, survey.config)
    keys = [one.key for one in found if one.key is not None]
    drive = (await trio.to_thread.run_sync(volume_of_folder, file)).drive if keys else ""
    drives = {
        *survey.memory.drives.values(),
        *(site.drive for site in HardwareLayout.from_registered_disks(space, survey.nodes).sites),
    }
    # A single other drive gets a whole copy (`metaraft.mirror.key_copies`).
    is_copied = len(drives - {"", drive}) == 1 and survey.config.mirror.enabled and not is_outside
    unreadable = sum(one.unreadable_object_count for one in found)
    states = await survey.keys.check_keys(found)
    survey.facts.encryption = facts = EncryptionFacts(
        keys=len(keys),
        disabled=sum(not key.enabled for key in keys),
        encrypted=sum(use.total for one in found for use in one.uses) - unreadable,
        outdated=sum(one.outdated_key_use_count for one in found),
        unreadable=unreadable,
        problems=states.problems,
        cluster_key_on_data_drive=is_unwrapped
        and (is_in_each_folder or (bool(drive) and (drive in drives or is_copied))),
    )
    for name, problem in facts.problems.items():
        report.add("degraded", f"the key {name} cannot be used: {problem}", "kms", "list")
    if (
        due := sum(one.outdated_key_use_count for one in found if one.key and one.key.enabled)
    ) and report.is_work_stalled(due):
        report.add_stalled(f"rewrapping after a key rotation is making no progress, with {plural(due, 'object')} left")
    _report_vault_status(states, report)
    _report_summary_and_advice(facts, _ALLOW_WRAPPING if master_id else _SET_MASTER_KEY, report)
    if keys and is_outside and not facts.cluster_key_on_data_drive:
        for exposed, step in await trio.to_thread.run_sync(_find_exposed_keys, survey.config, drives - {""}):
            report.add("advice", f"{exposed} reveals a cluster key, and is on a drive with data: {step}")
    if master_id:
        report.add("fact", f"the master key {master_id} wraps this host's keys, and each start needs it")
    elif is_pending:
        text = f"the master key protects the drives only from level {WRAPPING_LEVEL} on, and each start needs it then"
        report.add("advice", text, "level", "--raise", str(WRAPPING_LEVEL))
    report.add_metrics(_ENCRYPTION, [facts])


def _read_key_protection(config: Config) -> tuple[str, bool, bool, bool]:
    is_unwrapped = is_plain(config.host_file("cluster.key"))
    return master_key_id(config), is_wrapping_pending(config), is_cluster_key_kept_outside(config), is_unwrapped


def _find_exposed_keys(config: Config, drives: set[str]) -> list[tuple[Path, str]]:
    """Return the files on these drives that reveal a cluster key which is kept elsewhere, each with its remedy."""
    beside_key, in_tls, *of_standby = recipient_files(config)
    unused = [Path(config.base, "cluster.key"), Path(config.base, beside_key.name)]
    steps = dict.fromkeys((in_tls, *of_standby), _SET_MASTER_KEY)
    for one in [*unused, in_tls] if os.path.exists(beside_key) else unused:
        steps[one] = "it is unused, so take it off that drive, and run `trilith cluster-key rotate`"
    return [
        (one, step) for one, step in steps.items() if is_plain(one) and volume_of_folder(one.resolve()).drive in drives
    ]


def _report_vault_status(states: NamedKeyHealth, report: SectionReport) -> None:
    for name, expiry in states.expiries.items():
        is_near = expiry.at_s is not None and expiry.at_s < time.time() + CREDENTIAL_EXPIRY_WARNING_S
        report.add("degraded" if is_near else "advice", credentials_expiry_warning(name, expiry), "kms", "list")
    if states.unprobed:
        report.add("advice", f"not checked yet: {plural(states.unprobed, 'key')} in Vault", "status")


def _report_summary_and_advice(facts: EncryptionFacts, protection: str, report: SectionReport) -> None:
    if facts.keys:
        disabled = f" ({facts.disabled} disabled)" if facts.disabled else ""
        outdated = f", {facts.outdated:,} to be rewrapped" if facts.outdated else ""
        counts = f"{plural(facts.keys, 'key')}{disabled} for {plural(facts.encrypted, 'object')}{outdated}"
        report.add("fact", f"encryption: {counts}; they are lost without cluster.key, which each backup contains")
    if facts.cluster_key_on_data_drive:
        risk = "cluster.key is on a drive with data, so whoever gets that drive can decrypt it"
        report.add("advice", f"{risk}: {protection}")
    if facts.unreadable:
        report.add("advice", f"the encryption key of {plural(facts.unreadable, 'object')} was removed", "check")
