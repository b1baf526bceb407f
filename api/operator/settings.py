"""The routes with which the console reads the cluster's settings, and changes the common ones.

* Only the settings of `cluster.local.common_settings` can be changed, also with the root key.
* An administrator sees and changes only the common settings that do not need the root key.
* A setting that the next start would overwrite, from a variable or a file, cannot be changed.
* No response contains a secret.
* A change reaches the processes and the other hosts as with `trilith settings set`.
"""

import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import msgspec
import trio
from quart import Blueprint, ResponseReturnValue, jsonify

from api.core.access.call import Call
from api.core.access.principal import access_denied_error
from api.core.data.coding.bucket_schemes import parse_storage_scheme
from api.core.data.coding.placement import unsupported_coding_reason
from api.operator.minio.config.settings import settings_from_variables
from api.operator.minio.config.stored import read_startup_variables
from api.operator.minio.config.variables import MinioVariables
from api.operator.request import NO_STORE
from api.operator.users import begin_request, read_body
from api.runtime.openapi.operations import described
from api.steward.host_sync.items import SETTING_PREFIX
from api.steward.host_sync.publishing import publish_items, update_host_files
from api.steward.host_sync.restarts import needs_restart
from cluster.config import FILE_NAME, Config
from cluster.errors import Refused, Unavailable, suppress_refused
from cluster.host_files import APPLIED_VARIABLES_FILE
from cluster.local.common_settings import COMMON_SETTINGS, SETTING_GROUPS, CommonSetting
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.local.redacted_settings import HIDDEN, redact_settings
from cluster.local.server_layout import record_changed_default
from cluster.local.settings import (
    change_settings,
    keys_from_settings_file,
    needs_host_restart,
    parse_setting_value,
    refuse_ambiguous_durations,
    setting_value,
)
from cluster.node_keys.host_keys import reload_config
from cluster.text import human_bytes, human_seconds, plural
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.classes import writable_disks
from metaraft.protocol.client import Metadata
from metaraft.protocol.model import COPIES_MAX, ErasureCoded, SpaceInfo
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.named_keys import GetNamedKey

DURATION_S_MAX = 3650 * 86400


class SettingChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A setting's new value, written as for `trilith settings set`. Null restores the default."""

    key: Annotated[str, msgspec.Meta(max_length=100)]
    value: Annotated[str, msgspec.Meta(max_length=4000)] | None


class SettingChanges(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Changes that are made together. If one is refused, none is made, and the error's `operation` is its index."""

    changes: Annotated[list[SettingChange], msgspec.Meta(min_length=1, max_length=len(COMMON_SETTINGS))]


def settings_blueprint(running: Config, meta: Metadata) -> Blueprint:
    """Return the routes for settings. `running` is the configuration with which this process has started."""
    blueprint, lock, run = Blueprint("settings", __name__), trio.Lock(), trio.to_thread.run_sync

    @blueprint.get("/settings")
    @described(action="trilith:ManageSettings")
    async def list_settings() -> ResponseReturnValue:
        is_root = begin_request("trilith:ReadSettings").principal.kind == "root"
        return jsonify(await run(partial(_describe_settings, running, is_root=is_root))), NO_STORE

    @blueprint.patch("/settings")
    @described(action="trilith:ManageSettings", body=SettingChanges, status=204)
    async def set_settings() -> ResponseReturnValue:
        call, body = begin_request("trilith:ChangeSettings"), await read_body(SettingChanges, running.limits)
        call.notes.resource = "/settings/" + ",".join(one.key for one in body.changes if one.key in COMMON_SETTINGS)
        try:
            async with lock:
                await call.authorization.reauthorize(call)
                await _apply_changes(running, meta, body.changes, call)
        except OSError as error:
            raise Unavailable("NotStored", f"the settings could not be stored: {error}") from error
        return "", 204

    return blueprint


def _describe_settings(running: Config, *, is_root: bool) -> dict[str, Any]:
    """Return this host's stored settings. A setting `is_pending` until this process has restarted to use it. Blocks."""
    config, defaults = reload_config(running), Config(format=1, cluster_id="")
    values, overrides = redact_settings(config, with_defaults=True), _find_overrides(config)
    # A server chooses the redundancy of new buckets to suit its drives.
    planned = ("copies", "coded") if config.is_server else ()
    common = [
        setting._asdict()
        | {
            "key": key,
            "group": group,
            "value": values[key],
            "default": setting_value(defaults, key),
            "is_planned": key in planned,
            "needs_restart": needs_host_restart(key),
            "set_by": overrides.get(key, ""),
            "is_pending": setting_value(config, key) != setting_value(running, key),
        }
        for group, settings in SETTING_GROUPS.items()
        for key, setting in settings.items()
        if is_root or not setting.needs_root
    ]
    return {
        "common": common,
        "values": values if is_root else {},
        "changed": [*redact_settings(config, with_defaults=False)] if is_root else [],
        "needs_restart": needs_restart(config),
    }


def _find_overrides(config: Config) -> dict[str, str]:
    """Return the settings that each start of this host overwrites, with the source of their value. Blocks."""
    found = dict.fromkeys(keys_from_settings_file(config), "the settings file of `trilith autojoin`")
    keys: list[str] = []
    if not is_reachable_by_other_hosts(config):  # hosts that share their settings ignore the variables
        with suppress(FileNotFoundError):
            keys = Path(config.base, APPLIED_VARIABLES_FILE).read_text().split()
    found |= dict.fromkeys(keys, "an environment variable")
    # A variable sets those settings that come out differently without it.
    variables = read_startup_variables().variables
    for name in sorted(variables, reverse=True):
        with suppress_refused("BadConfig"), suppress(OSError):
            others = {other: value for other, value in variables.items() if other != name}
            every, without = (settings_from_variables(MinioVariables(one)) for one in (variables, others))
            found |= {key: f"the environment variable `{name}`" for key in keys if every.get(key) != without.get(key)}
    return found


async def _apply_changes(running: Config, meta: Metadata, changes: list[SettingChange], call: Call) -> None:
    run, values = trio.to_thread.run_sync, dict[str, Any]()
    config, synced = await update_host_files(running, meta)
    overrides, wanted = await run(_find_overrides, config), config
    for index, change in enumerate(changes):
        try:
            values[change.key] = _parse_change(config, change, overrides, call)
            wanted = await run(partial(change_settings, config, values, write=False))
            await _check_value(wanted, change.key, MetaCalls(meta, config.timings))
        except Refused as error:
            message = error.message.removeprefix(f"{os.path.join(config.base, FILE_NAME)}: ")
            raise Refused(error.code, message, detail={"operation": str(index)}) from error
    items = {SETTING_PREFIX + key: msgspec.json.encode(value) for key, value in values.items()}
    await publish_items(config, meta, synced, items)
    if config.is_server:
        await run(record_changed_default, wanted, values)


def _parse_change(config: Config, change: SettingChange, overrides: dict[str, str], call: Call) -> Any:
    """Return the value of a change that the caller may make. Raises Refused (AccessDenied, BadConfig)."""
    key, text = change.key, change.value
    if key not in COMMON_SETTINGS:
        raise Refused("BadConfig", f"the console cannot change {key!r}; run `trilith settings set` on a host")
    if COMMON_SETTINGS[key].needs_root and call.principal.kind != "root":
        raise access_denied_error(call.principal, f"change {key}", "; that needs the root key")
    if key in overrides:
        raise Refused("BadConfig", f"{key} is set by {overrides[key]} at each start; change it there")
    if text is not None and HIDDEN in text:
        raise Refused("BadConfig", f"the value contains {HIDDEN}; enter the whole value, including its secret part")
    refuse_ambiguous_durations({key: text})
    return None if text is None else parse_setting_value(config, key, text)


async def _check_value(config: Config, key: str, meta: MetaCalls) -> None:
    """Check that the cluster would keep working with the value of a setting. Raises Refused (BadConfig) otherwise."""
    setting, value, reason = COMMON_SETTINGS[key], setting_value(config, key), None
    if setting.kind in ("duration", "rate") and value is not None:
        reason = _why_out_of_range(setting, value)
    elif key == "copies" or (key == "coded" and value):
        reason = _why_too_few_disks(str(value), (await meta.read(GetSpace())).space)
    elif key == "s3.new_bucket_encryption" and value not in ("", "default"):
        is_known = (await meta.read(GetNamedKey(value))).key is not None
        reason = None if is_known else f"there is no encryption key {value!r}; create it first, or use `default`"
    if reason:
        raise Refused("BadConfig", reason)


def _why_out_of_range(setting: CommonSetting, value: float) -> str | None:
    if setting.kind == "rate":
        return None if setting.minimum <= value < 2**63 else f"use a rate of {human_bytes(setting.minimum)}/s or more"
    allowed = f"use a duration from {human_seconds(setting.minimum)} to {human_seconds(DURATION_S_MAX)}"
    return None if setting.minimum <= value <= DURATION_S_MAX else allowed


def _why_too_few_disks(text: str, space: SpaceInfo) -> str | None:
    if text == "auto":
        return None
    if isinstance(scheme := parse_storage_scheme(text), ErasureCoded):
        return unsupported_coding_reason(scheme, space.disks)
    most = min(COPIES_MAX, len(writable_disks(space.disks, 0)))
    return None if scheme.n <= most else f"the disks of this cluster allow at most {plural(most, 'copy', 'copies')}"
