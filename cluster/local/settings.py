"""Changes individual settings in `cluster.toml`, preserving all other lines and comments.

A setting's key is `SECTION.NAME`, or one of `copies`, `coded` and `oidc`. The value of `oidc` is the list of its
sections. The value None removes a setting, which restores its default.
"""

import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from cluster.config import FILE_NAME, Config, is_duration_key, parse_toml, validate_config
from cluster.errors import Refused
from cluster.host_files import APPLIED_SETTINGS_FILE
from cluster.limits import RENAMED_SETTINGS
from cluster.local.public import CERTIFICATE, KEY
from cluster.local.sections import Document, edit_config
from cluster.master_key import read_secret_file
from cluster.text import why_duration_ambiguous

SHARED_SETTINGS = (
    *("copies", "coded", "compress"),
    *("s3", "oidc", "ldap", "audit", "alerts", "outbound", "metrics", "mirror", "clock", "limits", "timings"),
)
"""The configuration keys and sections that are the same on all hosts."""

HTTPS_KEYS = ("public_url", "public_listen", "public_operator")
"""The keys of `[s3]` that the settings file of `trilith autojoin` overrides only if it contains them."""

_UNUSED_BY_MEMBERS_AND_DISKS = frozenset(
    {"limits.repair_bytes_per_s", "timings.absent_after_s", "timings.console_session_s", "timings.upload_abandoned_s"}
)


def setting_keys(config: Config) -> list[str]:
    """Return the keys of all settings that are shared between hosts."""
    keys: list[str] = []
    for name in SHARED_SETTINGS:
        value = getattr(config, name)
        keys += [f"{name}.{one}" for one in value.__struct_fields__] if isinstance(value, msgspec.Struct) else [name]
    return keys


def setting_value(config: Config, key: str) -> Any:
    """Return the value of a setting as JSON-compatible types."""
    value: Any = config
    for name in key.split("."):
        value = getattr(value, name)
    return msgspec.to_builtins(value)


def parse_setting_value(config: Config, key: str, text: str) -> Any:
    """Parse a setting's value as a person types it: strings need no quotes, and lists need no brackets."""
    current = 0 if key.startswith(("limits.", "timings.")) else setting_value(config, key)
    is_text, is_list = current is None or isinstance(current, str), isinstance(current, list | tuple)
    try:
        value = tomllib.loads(f"value = {text}")["value"]
    except tomllib.TOMLDecodeError, RecursionError:
        value = text
    if is_list and not isinstance(value, list):
        text = value if isinstance(value, str) else text
        separator = ";" if "=" in text else ","  # LDAP DNs contain commas, so a list of DNs is separated by semicolons
        return [part.strip() for part in text.split(separator) if part.strip()]
    return text if is_text and not isinstance(value, str) else value


def refuse_ambiguous_durations(values: Mapping[str, Any]) -> None:
    """Check the new values that a person has given, and raise Refused (BadConfig) for a duration such as `1M`.

    `change_settings` accepts such a value, because a host with an earlier release may have shared it.
    """
    for key, value in values.items():
        if is_duration_key(key) and (reason := why_duration_ambiguous(str(value))):
            raise Refused("BadConfig", f"{key}: {reason}")


def needs_host_restart(key: str) -> bool:
    """Return whether members or chunk daemons may use a setting. They read their settings only when they start."""
    return key.startswith(("limits.", "timings.", "clock.")) and key not in _UNUSED_BY_MEMBERS_AND_DISKS


def changes_needing_host_restart(before: Config, after: Config) -> list[str]:
    """Return the keys of the changed settings that take full effect only after a restart of the host."""
    keys = filter(needs_host_restart, setting_keys(after))
    return [key for key in keys if setting_value(before, key) != setting_value(after, key)]


def keys_from_settings_file(config: Config) -> list[str]:
    """Return the keys of the settings that `trilith autojoin --settings` overwrites at each start. Blocks."""
    file = Path(config.base, APPLIED_SETTINGS_FILE)
    given = parse_shared_settings(read_secret_file(file), file) if file.exists() else {}
    kept = {f"s3.{name}" for name in HTTPS_KEYS if name not in given.get("s3", ())}
    return [key for key in setting_keys(config) if key.partition(".")[0] in given and key not in kept]


def parse_shared_settings(text: bytes, file: Path) -> dict[str, Any]:
    """Parse a TOML file of shared settings. Raises Refused (BadConfig) if it is invalid or contains other keys."""
    found = parse_toml(text, file)
    for name in found:
        if name not in SHARED_SETTINGS:
            raise Refused(
                "BadConfig",
                f"{file} has {name!r}, which is not shared between hosts; shared settings are: "
                f"{', '.join(SHARED_SETTINGS)}",
            )
    return found


def change_settings(config: Config, values: Mapping[str, Any], *, write: bool) -> Config:
    """Return the configuration with these settings changed, and store it in `cluster.toml` if `write` is set.

    Raises Refused (BadConfig) and changes nothing if a value is invalid. Raises Unavailable (ConfigInUse) if another
    command is changing the file.
    """

    def change(document: Document) -> None:
        for key, value in values.items():
            if key not in setting_keys(config):
                raise Refused("BadConfig", f"this release has no shared setting {key!r}")
            section, _, name = key.rpartition(".")
            if value is None and section and section not in document:
                continue
            table = document.setdefault(section, {}) if section else document
            old_names = (old for old, new in RENAMED_SETTINGS.get(section, {}).items() if new == name and old in table)
            spelling = next(old_names, name)
            if value is None:
                table.pop(spelling, None)
            else:
                table[spelling] = value

    if write:
        return edit_config(config.base, change)
    file = Path(config.base, FILE_NAME)
    change(document := parse_toml(file.read_bytes(), file))
    return validate_config(document | {"base": config.base}, file)


def use_public_certificate(config: Config) -> Config:
    """Switch each API process that has its own certificate to `tls/public.pem`. See `edit_config` for errors."""
    files = {"tls_cert": CERTIFICATE, "tls_key": KEY}

    def change(document: Document) -> None:
        for section in document.get("api", ()):
            section.update((key, f"{config.identity.tls}/{name}") for key, name in files.items() if section.get(key))

    return edit_config(config.base, change)
