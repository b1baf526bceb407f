"""`mc admin config`. Its keys are stored as MinIO variables, and translated in the same way as by `trilith server`.

* A change is in effect on this host when the call returns. It reaches other hosts as `trilith settings set` does.
* A change affects only the settings and targets of its subsystem.
* An environment variable set at startup overrides a stored key, as in MinIO.
* Keys that only tune MinIO are stored but have no effect, such as `scanner`, `heal`, `site name` and `subnet`. Enabling
  a protection or a feature that Trilith lacks is refused.
"""

import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import trio

from api.core.events.notifications.schema import NewTarget, TargetChange
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.operator.minio.admin.service import restart_api_processes
from api.operator.minio.config import sections as lines
from api.operator.minio.config.guards import (
    check_redundancy_meets_parity,
    describe_unsupported_features,
    refuse_unsupported_protections,
    requested_parity,
)
from api.operator.minio.config.sections import Sections
from api.operator.minio.config.settings import settings_from_variables
from api.operator.minio.config.stored import read_startup_variables, read_stored_variables
from api.operator.minio.config.targets import TargetFields, targets_from_variables
from api.operator.minio.config.variables import PREFIX, MinioVariables, parse_on_off_value
from api.protocols.iam.ldap.directory import Directory
from api.protocols.iam.sts.web_identity import fetch, fetch_discovery_document
from api.runtime.server.kept_ports import keep_ports_open
from api.steward.host_sync.items import SETTING_PREFIX, encode_contents
from api.steward.host_sync.publishing import publish_items, update_host_files
from cluster.config import Config
from cluster.errors import UNDECODABLE, Refused, TrilithError, suppress_refused
from cluster.host_files import MINIO_CONFIG, MINIO_CONFIG_FILE
from cluster.limits import KIB
from cluster.local.sections import lock_file_for_change
from cluster.local.settings import change_settings, setting_value

CONFIG_APPLIED_HEADERS = (("x-minio-config-applied", "true"),)
"""The response header that informs `mc` that a change needs no restart."""

# The limit on the stored `mc admin config` variables; enough for a few hundred configuration sections.
_STORED_BYTES_MAX = 64 * KIB
_FILE_PATH_KEY_PATTERN = re.compile(r"client_(tls_)?(cert|key)|cert_authority|user_credentials")
_VARIABLE_PREFIXES = {"site": ("SITE", "REGION"), "region": ("SITE", "REGION"), "compression": ("COMPRESS",)}
_VARIABLE_PREFIXES |= {subsystem: ("NOTIFY",) for subsystem in lines.KEYS if subsystem.startswith("notify_")}
"""The variable prefixes that are translated together with each subsystem.

They include the subsystem's older names and, for notifications, all kinds of targets, because their ids may collide.
"""


async def read_config_sections(admin: AdminRequest) -> Sections:
    """Return the configuration sections that are in effect, without their secrets. Raises Refused (AccessDenied)."""
    await _authorize_settings_access(admin)
    found = (
        await trio.to_thread.run_sync(read_stored_variables, admin.parts.config) | read_startup_variables().variables
    )
    return {name: lines.without_secrets(pairs) for name, pairs in lines.variables_to_sections(found).items()}


async def change_config_section(admin: AdminRequest, name: str, pairs: Mapping[str, str] | None) -> None:
    """Set keys in a configuration section, or remove the section if `pairs` is None.

    Raises Refused (AccessDenied, BadConfig, NoSuchConfig).
    """
    await _authorize_settings_access(admin)
    async with _edit_stored_variables(admin, name) as stored:
        if pairs is None:
            _remove_config_keys(stored, name, lines.allowed_section_keys(name))
        else:
            stored.update(lines.section_to_variables(name, pairs))


async def _authorize_settings_access(admin: AdminRequest) -> None:
    """Check that the caller may manage settings, which requires root unless `s3.like_minio` is set.

    The settings control who can sign in and where the audit log goes. MinIO lets other administrators change them.
    """
    await admin.authorize_admin_action("trilith:ManageSettings")
    if not admin.parts.config.s3.like_minio:
        await admin.authorize_admin_action("")


@asynccontextmanager
async def _edit_stored_variables(admin: AdminRequest, *names: str) -> AsyncIterator[dict[str, str]]:
    """Yield the stored variables for the caller to edit, then store and apply the result.

    The sections in `names` are applied even if they are unchanged, because another command may have changed their
    settings.
    """
    meta, run = admin.parts.iam.meta, trio.to_thread.run_sync
    try:
        with lock_file_for_change(Path(admin.parts.config.base, f"{MINIO_CONFIG_FILE}.lock")):
            config, synced = await update_host_files(admin.parts.config, meta)
            before = await run(read_stored_variables, config)
            yield (after := dict(before))
            content = msgspec.json.encode(after := {name: value for name, value in after.items() if value})
            if len(content) > _STORED_BYTES_MAX:
                raise Refused(
                    "BadConfig", f"the stored configuration must not exceed {_STORED_BYTES_MAX} bytes in total"
                )
            added = lines.variables_to_sections(dict(after.items() - before.items()))
            if any(_FILE_PATH_KEY_PATTERN.fullmatch(key) for pairs in added.values() for key in pairs):
                await admin.authorize_admin_action("")  # root only: a file path could expose the cluster's own keys
            touched = {*names, *lines.variables_to_sections(dict(after.items() ^ before.items()))}
            values, targets = await run(_translate_config_changes, config, before, after, touched)
            began = trio.current_time()
            await _check_sign_in_settings(config, await run(partial(change_settings, config, values, write=False)))
            admin.call.extend_deadline(began)
            await _store_targets(admin, targets)
            items = {SETTING_PREFIX + key: msgspec.json.encode(value) for key, value in values.items()}
            items[MINIO_CONFIG] = encode_contents([content])
            if values:
                keep_ports_open()  # this process may load the new settings before it receives the restart signal
            await publish_items(config, meta, synced, items)
    except OSError as error:
        raise Refused("BadConfig", str(error)) from error
    if values:
        await restart_api_processes(config)


def _translate_config_changes(
    config: Config, before: dict[str, str], after: dict[str, str], names: set[str]
) -> tuple[dict[str, Any], dict[str, TargetFields | None]]:
    """Return the Trilith settings and the notification targets that change with these `mc admin config` sections. A
    value of None removes the entry.

    Raises Refused, OSError.
    """
    subsystems = {name.partition(":")[0] for name in names}
    prefixes = tuple(PREFIX + prefix for one in subsystems for prefix in _VARIABLE_PREFIXES.get(one, (one.upper(),)))

    def filter_by_prefix(variables: dict[str, str]) -> dict[str, str]:
        return {name: value for name, value in variables.items() if name.startswith(prefixes)}

    given = filter_by_prefix(read_startup_variables().variables)
    # Ignore the file paths in the previous notification targets: the files may be gone, and only the targets' names are
    # needed.
    without_files = {
        name: value
        for name, value in filter_by_prefix(before).items()
        if not _FILE_PATH_KEY_PATTERN.search(name.lower())
    }
    old, new = MinioVariables(given, without_files), MinioVariables(given, filter_by_prefix(after))
    values: dict[str, Any] = dict.fromkeys(old_values := settings_from_variables(old)) | settings_from_variables(new)
    del values["s3.like_minio"]
    if "oidc" in values:  # keep the issuers that were added with `trilith settings set`
        own = values["oidc"] or []
        issuers = {one["issuer"] for one in (*old_values.get("oidc", ()), *own)}
        values["oidc"] = [*(one for one in setting_value(config, "oidc") if one["issuer"] not in issuers), *own] or None
    previous, ids = targets_from_variables(old), {name.rpartition(":")[2].removeprefix("notify_") for name in names}
    every = dict.fromkeys(previous) | targets_from_variables(new)
    targets = {name: target for name, target in every.items() if name in ids or target != previous.get(name)}
    refuse_unsupported_protections(new)
    if (parity := requested_parity(new)) > requested_parity(old):
        check_redundancy_meets_parity(parity, config.copies, config.coded)
    if unsupported := describe_unsupported_features(dict(after.items() - before.items())):
        raise Refused("NotImplemented", f"This server does not support that setting. {unsupported[0]}.")
    wanted = change_settings(config, values, write=False)
    return {key: values[key] for key in values if setting_value(wanted, key) != setting_value(config, key)}, targets


async def _check_sign_in_settings(old: Config, new: Config) -> None:
    """Test a changed LDAP directory or OpenID Connect issuer, so that a mistake does not lock everybody out.

    Raises Refused (BadConfig) if it does not work.
    """
    try:
        for url in new.ldap.urls if new.ldap != old.ldap else ():
            await trio.to_thread.run_sync(Directory(new).check_bind_and_search, url)
        for issuer in (one for one in new.oidc if one not in old.oidc):
            await fetch_discovery_document(fetch, issuer)
    except (TrilithError, OSError, ValueError, *UNDECODABLE) as error:
        raise Refused("BadConfig", f"nothing was changed, because sign-in would not work: {error}") from error


async def _store_targets(admin: AdminRequest, wanted: Mapping[str, TargetFields | None]) -> None:
    targets, call = admin.parts.targets, admin.call
    for name, target in wanted.items():
        with suppress_refused("NoSuchTarget"):
            if target is None:
                await _remove_target(admin, name)
            else:
                await targets.change(name, _convert_target(target, TargetChange), call)
            continue
        if target is not None:
            await targets.add(_convert_target(target | {"name": name}, NewTarget), call)


async def _remove_target(admin: AdminRequest, name: str) -> None:
    try:
        await admin.parts.targets.remove(name, admin.call, force=False)
    except Refused as error:
        remedy = "; `trilith target list` shows the buckets, and `mc event rm` removes their rules"
        raise Refused(error.code, error.message + remedy * (error.code == "TargetInUse")) from error


def _convert_target[T](target: TargetFields, shape: type[T]) -> T:
    try:
        return msgspec.convert(target, shape)
    except msgspec.ValidationError as error:
        raise Refused("BadConfig", f"the target is not valid: {error}") from None


def _remove_config_keys(stored: dict[str, str], name: str, keys: tuple[str, ...]) -> None:
    if name.partition(":")[2] not in ("", "_") and name not in lines.variables_to_sections(stored):
        raise Refused(
            "NoSuchConfig", f"the section {name} was not set with `mc admin config`, so there is nothing to remove"
        )
    for key in keys:
        stored.pop(lines.variable_name(name, key), None)


def body_text(admin: AdminRequest) -> str:
    try:
        return admin.body.decode()
    except UnicodeDecodeError:
        raise Refused("BadConfig", "the configuration in the request is not valid UTF-8") from None


async def _set_config(admin: AdminRequest, *, replaces_all: bool = False) -> None:
    await _authorize_settings_access(admin)
    given = lines.parse_config_lines(body_text(admin))
    async with _edit_stored_variables(admin, *given) as stored:
        if replaces_all:
            stored.clear()
        for name, pairs in given.items():
            stored.update(lines.section_to_variables(name, pairs))


async def _reset_config(admin: AdminRequest) -> None:
    await _authorize_settings_access(admin)
    name, *keys = body_text(admin).split() or [""]
    async with _edit_stored_variables(admin) as stored:
        _remove_config_keys(stored, name, tuple(keys) or lines.allowed_section_keys(name))


async def _get_config(admin: AdminRequest) -> bytes:
    """Handle `mc admin config get`. Each section lists all its keys, except that an enabled one omits `enable`, as in
    MinIO."""
    found, (asked, *_) = await read_config_sections(admin), admin.required_parameter("key").split() or [""]
    blank = lines.without_secrets(dict.fromkeys(lines.allowed_section_keys(asked)[:-1], ""))
    subsystem, colon, own = asked.partition(":")
    if own not in ("", "_"):
        if asked not in found:
            raise Refused("BadConfig", f"there is no configuration section {asked}")
        names = [asked]
    else:
        names = [subsystem, *(name for name in found if not colon and name.startswith(f"{subsystem}:"))]
    shown = []
    for name in names:
        pairs = blank | found.get(name, {})
        if "enable" in pairs and not parse_on_off_value(pairs.pop("enable") or ("on" if name in found else "")):
            pairs = {"enable": "off"} | pairs
        shown.append(lines.format_config_line(name, pairs))
    return "\n".join(shown).encode()


async def _export_config(admin: AdminRequest) -> bytes:
    """Handle `mc admin config export`. The output includes the secrets, so that an import can restore the
    configuration."""
    await _authorize_settings_access(admin)
    stored = await trio.to_thread.run_sync(read_stored_variables, admin.parts.config)
    return "\n".join(
        lines.format_config_line(*section) for section in lines.variables_to_sections(stored).items()
    ).encode()


async def _get_config_help(admin: AdminRequest) -> object:
    await _authorize_settings_access(admin)
    name = admin.query.get("subSys", [""])[0].partition(":")[0]
    keys = [{"key": key, "optional": True} for key in (lines.allowed_section_keys(name) if name else lines.KEYS)]
    return {"subSys": name, "multipleTargets": name.startswith(lines.MULTI_SECTION_PREFIXES), "keysHelp": keys}


ROUTES: Routes = {
    "PUT set-config-kv": Route(_set_config, decrypts=True, headers=CONFIG_APPLIED_HEADERS),
    "DELETE del-config-kv": Route(_reset_config, decrypts=True, headers=CONFIG_APPLIED_HEADERS),
    "GET get-config-kv": Route(_get_config, encrypts=True),
    "GET help-config-kv": Route(_get_config_help),
    "GET config": Route(_export_config, encrypts=True),
    "PUT config": Route(lambda admin: _set_config(admin, replaces_all=True), decrypts=True),
}
